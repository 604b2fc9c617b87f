"""Encrypts the responses of tasks that return payloads, and decrypts them for the caller."""

from typing import Any

from celery.result import AsyncResult

from coordination.base.celery_api.task_messages import ENCRYPTED
from coordination.connections.celery import json as celery_json
from coordination.security import encryption


def encrypt_response(task: str, response: dict[str, Any]) -> dict[str, Any]:
    """Encrypt a successful task response, leaving its fields `ok` and `code` readable.

    An error response is returned unchanged, as is any response if encryption is off.
    """
    if not response["ok"] or encryption.current_key_id() is None:
        return response
    encrypted = encryption.encrypt_json(celery_json.to_plain(response), f"task-response:{task}")
    return {"ok": True, "code": "ok", ENCRYPTED: encrypted}


def decrypt_response(task: str, response: Any) -> Any:
    """Reverse `encrypt_response`, and return any other value unchanged. Raises DecryptionFailed."""
    if not isinstance(response, dict) or ENCRYPTED not in response:
        return response
    plain = encryption.decrypt_json(response[ENCRYPTED], f"task-response:{task}")
    return celery_json.from_plain(plain)


class DecryptingResult(AsyncResult):  # type: ignore[type-arg]
    """The result of a task whose response may be encrypted."""

    task: str = ""

    def get(self, *args: Any, **kwargs: Any) -> Any:
        """Wait for the response, and return it decrypted."""
        return decrypt_response(self.task, super().get(*args, **kwargs))

    @property
    def result(self) -> Any:
        """The decrypted response, if the task has finished."""
        return decrypt_response(self.task, super().result)

    wait = get
    info = result
