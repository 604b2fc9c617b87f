"""Masks the arguments of a stored message. It decodes no body that is not JSON."""

import logging
from collections.abc import Callable
from functools import partial
from typing import Any, Final, NamedTuple

from celery import current_app

from coordination.base.celery_api import application
from coordination.celery_outbox import hidden_arguments
from coordination.celery_outbox.hidden_arguments import CanvasCall
from coordination.celery_outbox.outgoing import (
    HAS_SECRETS_HEADER,
    PARAMETERS_HEADER,
    SUBSTITUTES_HEADER,
)
from coordination.connections.celery import calls as celery_calls
from coordination.connections.celery import task_locks as celery_task_locks
from coordination.connections.celery.messages import EncodedMessage
from coordination.security import redaction
from coordination.security.parameters import Parameters
from coordination.security.quoted_secrets import Secrets
from coordination.security.redaction import MASK, is_secret_name, redact_text

logger = logging.getLogger(__name__)

EMPTY_TEXTS: Final = ("", "()", "[]", "{}")


class StoredCall(NamedTuple):
    """A message's "args" and "kwargs". Each is JSON, or else Celery's text for it, or missing."""

    real: dict[str, Any]
    shown: dict[str, Any]
    substituted: frozenset[str]
    """The names of those in which the caller has hidden something."""
    has_secrets: bool
    secrets: Secrets | None
    """None if only a worker can decode the body."""


def read(name: str, message: EncodedMessage) -> StoredCall:
    """Return the call in a message of the task `name`. This may import the project's tasks."""
    headers = message.headers

    def find_parameters(task: str) -> Parameters | None:
        noted = headers.get(PARAMETERS_HEADER, {}).get(task)
        return Parameters(*noted) if noted else _imported_parameters(task)

    if (call := celery_calls.read_json_call(message)) is None:
        return _undecoded(headers, partial(find_parameters, name))
    substitutes = hidden_arguments.substitutes(headers, call.typed)

    def task_call(values: dict[str, Any]) -> CanvasCall:
        options = {**call.options, "headers": headers}
        return CanvasCall(name, values["args"], values["kwargs"], options, substitutes)

    args, kwargs, found = hidden_arguments.mask(task_call(call.plain), find_parameters)
    if call.typed != call.plain:  # an error quotes a value as the task has got it
        found = hidden_arguments.find(task_call(call.typed), find_parameters)
    shown = {"args": args, "kwargs": kwargs}
    secrets = found.secrets()
    # Celery's text also differs for a type of the project's, whose `repr()` may hide its value.
    for part, text in hidden_arguments.differing_texts(headers, call.typed).items():
        if not (isinstance(shown[part], list) and MASK in shown[part]):
            shown[part] = redact_text(secrets.mask(text))
    return StoredCall(
        real=call.plain,
        shown=shown,
        substituted=frozenset(substitutes),
        has_secrets=found.has_secrets,
        secrets=secrets,
    )


def _undecoded(
    headers: dict[str, Any], find_parameters: Callable[[], Parameters | None]
) -> StoredCall:
    real = hidden_arguments.texts(headers)
    substituted = frozenset(headers.get(SUBSTITUTES_HEADER) or ())
    shown = {name: redact_text(text) for name, text in real.items()}
    has_args = "args" not in substituted and real.get("args", "") not in EMPTY_TEXTS
    if has_args and redaction.is_enabled():
        parameters = find_parameters()
        if parameters is None or any(map(is_secret_name, parameters.all_names)):
            shown["args"] = MASK  # the text cannot be split into its arguments
    has_secrets = headers.get(HAS_SECRETS_HEADER, True)  # release 0.9 did not note it
    return StoredCall(real, shown, substituted, has_secrets=has_secrets, secrets=None)


def _imported_parameters(name: str) -> Parameters | None:
    try:
        application.import_projects_app()
        task = celery_task_locks.find_task(current_app._get_current_object(), name)  # type: ignore[attr-defined]
    except Exception as error:  # noqa: BLE001 - the project's modules may raise anything
        logger.info("The parameters of the Celery task %s are unknown: %r", name, error)
        return None
    return hidden_arguments.parameters_of_task(task)
