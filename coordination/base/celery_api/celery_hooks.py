"""Signs the project's calls where Celery publishes them. Importing this module installs the hooks.

Every way of sending ends there: a task object, `send_task()`, a signature, beat, and a worker that
sends the next step of a chain.
"""

from collections.abc import Callable
from typing import Any

from celery import current_task

from coordination.base.celery_api import relays
from coordination.base.celery_api.default_routes import TASK_PREFIX
from coordination.connections.celery import patches as celery_patches
from coordination.connections.celery.round_trip import round_trip


def _publish(
    app: Any, send: Callable[..., Any], producer: Any, name: str, message: Any, **options: Any
) -> Any:
    task = str(name)
    fields = _fields_of(message)
    is_carrier = relays.carries_calls(task, fields) and relays.may_endorse(task, fields)
    is_call = task.startswith(TASK_PREFIX) and relays.may_sign()
    if not is_carrier and not is_call:
        return send(producer, name, message, **options)

    if is_carrier:
        fields |= _as_decoded(fields, options.get("serializer") or app.conf.task_serializer)
        relays.assign_task_ids([fields[name] for name in relays.FOLLOW_UPS])
    if is_call:
        from coordination.base.celery_api import task_messages

        fields |= task_messages.sign(task, fields, queue=options.get("queue"))
    if is_carrier:
        endorsement = relays.endorsement(task, fields)
        options["headers"] = {**(options.get("headers") or {}), relays.HEADER: endorsement}
    return send(producer, name, _with_contents(message, fields), **options)


def _fields_of(message: Any) -> dict[str, Any]:
    if isinstance(message.body, dict):  # Celery's protocol 1
        return {**message.properties, **message.body}
    args, kwargs, follow_ups = message.body
    return {**message.properties, **message.headers, **follow_ups, "args": args, "kwargs": kwargs}


def _with_contents(message: Any, fields: relays.Fields) -> Any:
    if isinstance(message.body, dict):
        return message._replace(body={name: fields[name] for name in message.body})
    follow_ups = {name: fields[name] for name in message.body[2]}
    return message._replace(body=(fields["args"], fields["kwargs"], follow_ups))


def _as_decoded(fields: relays.Fields, serializer: str) -> dict[str, Any]:
    """Return a copy of a message's contents, with the values that a worker will get."""
    contents = {name: fields.get(name) for name in relays.CONTENTS}
    return dict(round_trip(contents, serializer))


def _trace(
    task: Any, tracer: Callable[..., Any], task_id: str, args: Any, kwargs: Any, request: Any = None
) -> Any:
    with relays.handling(task.name, {**(request or {}), "args": args, "kwargs": kwargs}):
        return tracer(task_id, args, kwargs, request)


def _end_in_failure(mark: Callable[[], Any], request: Any) -> Any:
    """Cover the errbacks and chord of a task that a worker's main process fails or revokes."""
    is_running = bool(current_task) and current_task.request is request
    if is_running or relays.is_handling():
        return mark()
    fields = getattr(request, "__dict__", {})
    with relays.handling(str(fields.get("task")), fields):
        return mark()


celery_patches.wrap_publish(_publish)
celery_patches.wrap_every_tracer(_trace)
celery_patches.wrap_failure_marks(_end_in_failure)
