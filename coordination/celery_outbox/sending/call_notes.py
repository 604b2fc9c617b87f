"""Notes in a message what only its caller can tell about the secrets in its arguments."""

from collections.abc import Mapping
from typing import Any

from celery import signals
from celery.app.amqp import AMQP

from coordination.celery_outbox import hidden_arguments
from coordination.celery_outbox.hidden_arguments import CELERYS_CHARS_MAX, OPTIONS, CanvasCall
from coordination.celery_outbox.message_runs import current_run
from coordination.celery_outbox.outgoing import (
    HAS_SECRETS_HEADER,
    PARAMETERS_HEADER,
    SUBSTITUTES_HEADER,
    OutgoingTask,
)


def add(task: OutgoingTask, options: Mapping[str, Any]) -> None:
    """Add the headers, given the options of `send_task()`. JSON arguments are not searched."""
    substitutes = _inherited_substitutes(task, options) | _own_substitutes(task, options)
    notes: dict[str, Any] = {SUBSTITUTES_HEADER: substitutes}
    find_parameters = hidden_arguments.registered_in(task.app)
    names = hidden_arguments.successor_names(options)
    if options.get("args"):
        names.add(task.name)
    if names:
        notes[PARAMETERS_HEADER] = {name: find_parameters(name) for name in sorted(names)}
    message = task.message
    if message.content_type != "application/json" or "compression" in message.headers:
        sent = {**options, "headers": message.headers}
        call = CanvasCall(task.name, options.get("args"), options.get("kwargs"), sent, substitutes)
        try:
            notes[HAS_SECRETS_HEADER] = hidden_arguments.find(call, find_parameters).has_secrets
        except Exception:  # noqa: BLE001 - the project's objects must not fail the call
            notes[HAS_SECRETS_HEADER] = True
    task.message = message.with_headers(message.headers | notes)


def _own_substitutes(task: OutgoingTask, options: Mapping[str, Any]) -> dict[str, str]:
    headers = task.message.headers
    texts = {option: headers.get(option) for option in OPTIONS.values()}
    if _may_rewrite_texts(task.app.amqp):
        call = {"args": options.get("args") or (), "kwargs": options.get("kwargs") or {}}
        return hidden_arguments.substitutes(texts, call)
    given = {option: text for option, text in texts.items() if options.get(option) is not None}
    return hidden_arguments.texts(given)


def _may_rewrite_texts(amqp: Any) -> bool:
    """Return whether the project could hide arguments by other means than the call's options."""
    limits = {amqp.argsrepr_maxsize, amqp.kwargsrepr_maxsize}
    is_custom = type(amqp) is not AMQP or limits != {CELERYS_CHARS_MAX}
    return is_custom or bool(signals.before_task_publish.receivers)


def _inherited_substitutes(task: OutgoingTask, options: Mapping[str, Any]) -> dict[str, str]:
    """Return the `argsrepr` and `kwargsrepr` of the running task, which `retry()` drops."""
    current = task.app.current_task if options.get("retries") else None
    if not current or (current.name, current.request.id) != (task.name, task.task_id):
        return {}
    if (run := current_run.get()) is not None and run.hides_nothing:
        return {}
    request = vars(current.request)
    return hidden_arguments.substitutes(request, request)
