"""The object that a project imports for each of Concord's tasks. It encrypts its calls.

The task in Celery's registry never encrypts, because a caller that knows only the task's name
could not decrypt the response.
"""

from collections.abc import Mapping, Sequence
from functools import partial
from types import MethodType
from typing import Any, Final, Never

from celery import Signature
from celery.local import Proxy

from coordination.base.celery_api import task_messages
from coordination.base.celery_api.task_messages import TaskCall
from coordination.exceptions import InvalidArgument
from coordination.security import encryption

_REPLACED: Final = frozenset({"apply", "apply_async", "signature"})
_SHORTCUTS: Final = frozenset(
    {"delay", "s", "si", "subtask", "delay_on_commit", "apply_async_on_commit"}
)
"""The methods of a task that only call one of the replaced methods."""
_BATCHES: Final = frozenset({"chunks", "map", "starmap"})
"""The methods that put the arguments of many calls into a message for one of Celery's own tasks."""


class EncryptingProxy(Proxy):  # type: ignore[type-arg]
    """A proxy for a Celery task. Without ENCRYPTION, it behaves like the task itself."""

    def __getattr__(self, name: str) -> Any:
        if name in _REPLACED and _is_encrypting():
            return getattr(self, f"_encrypted_{name}")
        if name in _SHORTCUTS and _is_encrypting():
            return MethodType(getattr(type(self._task()), name), self)
        if name in _BATCHES and _is_encrypting():
            return partial(self._refuse_batch, name)
        return getattr(self._task(), name)

    def __call__(self, /, *args: Any, **kwargs: Any) -> Any:
        return self.decrypt_response(self._task()(*args, **kwargs))

    def _encrypted_apply_async(
        self,
        args: Sequence[Any] | None = None,
        kwargs: Mapping[str, Any] | None = None,
        *more: Any,
        **options: Any,
    ) -> Any:
        call = task_messages.decrypt_arguments(self.name, args or (), kwargs or {})
        if self.has_payload and not self.app.conf.task_always_eager:
            if self.typing:
                self.__header__(*call.args, **call.kwargs)
            call = task_messages.encrypt_arguments(self.name, call)
        return self._task().apply_async(call.args, call.kwargs, *more, **options)

    def _encrypted_apply(
        self,
        args: Sequence[Any] | None = None,
        kwargs: Mapping[str, Any] | None = None,
        **options: Any,
    ) -> Any:
        call = task_messages.decrypt_arguments(self.name, args or (), kwargs or {})
        return self._task().apply(call.args, call.kwargs, **options)

    def _encrypted_signature(
        self, args: Sequence[Any] | None = None, *more: Any, **options: Any
    ) -> Signature[Any]:
        signature: Any = type(self._task()).signature(self, args, *more, **options)
        call = TaskCall(args=signature.args, kwargs=signature.kwargs)
        call = task_messages.encrypt_arguments(self.name, call)
        signature.args = call.args
        signature.kwargs = call.kwargs
        return signature  # type: ignore[no-any-return]

    def _refuse_batch(self, method: str, *_: Any, **__: Any) -> Never:
        raise InvalidArgument(
            f"{self.name} cannot be called with {method}(), because Celery would send its "
            "arguments in clear text although ENCRYPTION is set. Use a group of si() signatures."
        )

    def _task(self) -> Any:
        return self._get_current_object()


def _is_encrypting() -> bool:
    return encryption.current_key_id() is not None
