"""Reads and changes the states of tasks in Celery's result backend."""

import json
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final

from celery import states
from celery.backends.base import DisabledBackend
from django.db import connections

from coordination.connections.celery import patches as celery_patches
from coordination.connections.celery.broker import BoundedCall, CallThreads

_threads: Final = CallThreads()
_HARMLESS_SERIALIZERS: Final = ("json", "msgpack", "yaml")
_FIRST_STATUS: Final = re.compile(rb"status.{1,12}?([A-Z][A-Z_]{2,}|[a-z_]{3,})", re.DOTALL)
"""The state is the first field of a result, and a pickle has both strings in plain text."""


def is_shared(backend: Any) -> bool:
    """Return whether any process can read and store a result."""
    return not isinstance(backend, DisabledBackend) and not is_private(backend)


def is_private(backend: Any) -> bool:
    """Return whether results are replies to the caller, as with `rpc://`."""
    return hasattr(type(backend), "binding")


def needs_worker_to_revoke(app: Any, headers: Mapping[str, Any]) -> bool:
    """Return whether only a worker that gets the message can report its task as revoked."""
    if "id" not in headers:  # protocol 1 has its expiry in the body
        return False
    return bool(headers.get("group")) or is_private(app.backend)


def forget_failures(backend: Any, task_ids: Iterable[str]) -> None:
    """Make the failed ones of these tasks pending again."""
    for task_id in task_ids if is_shared(backend) else ():
        if backend.get_state(task_id) == states.FAILURE:
            backend.forget(task_id)


def unready(app: Any, task_ids: Sequence[str]) -> set[str]:
    """Return those of the tasks that have no result yet. Raises StoreUnavailable."""

    def read(backend: Any) -> set[str]:
        return {id_ for id_ in task_ids if backend.get_state(id_) not in states.READY_STATES}

    return _in_time(app, read) if is_shared(app.backend) else set(task_ids)


def mark_revoked(app: Any, task_ids: Sequence[str], reason: str) -> None:
    """Give these tasks the result that `revoke()` gives. Raises StoreUnavailable."""

    def write(backend: Any) -> None:
        for task_id in task_ids:
            backend.mark_as_revoked(task_id, reason)

    if task_ids and is_shared(app.backend):
        _in_time(app, write)


def _in_time[T](app: Any, call: Callable[[Any], T]) -> T:
    """A backend has no deadline, and retries for long."""

    def work() -> T:
        try:
            return call(_without_decoder(app.backend))  # which is another in each thread
        finally:
            connections.close_all()  # of django-celery-results

    return BoundedCall("Celery's result backend").run(work, threads=_threads)


def _without_decoder(backend: Any) -> Any:
    """Return a backend that reads states, but runs neither pickle nor the project's decoder.

    Celery also reads a task's result before it overwrites it.
    """
    if backend.serializer in _HARMLESS_SERIALIZERS:
        return backend
    copy = object.__new__(type(backend))
    # A diverted method is bound to the original.
    shared = {
        name: value
        for name, value in vars(backend).items()
        if not celery_patches.is_diverted(value)
    }
    vars(copy).update(shared, _cache={}, decode=lambda _: None, decode_result=_read_state)
    return copy


def _read_state(payload: bytes | str) -> dict[str, Any]:
    """Return an encoded result without its value. An unreadable one counts as final, and stays."""
    data = payload.encode() if isinstance(payload, str) else bytes(payload)
    try:
        state = json.loads(data)["status"]
    except ValueError, TypeError, KeyError:
        found = _FIRST_STATUS.search(data)
        state = found[1].decode() if found else states.SUCCESS
    return {"status": state, "result": None}
