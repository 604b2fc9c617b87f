"""Reads the OPTIONS of an entry of `TASKS`, for the whole backend and for single queues."""

from collections.abc import Collection, Mapping
from dataclasses import replace
from typing import Any, Final

from django.utils.module_loading import import_string

from coordination import conf
from coordination.django_tasks.core.attempt_rules import ALL_ERRORS, ErrorClasses
from coordination.django_tasks.framework import BaseTaskBackend
from coordination.exceptions import InvalidArgument
from coordination.kernel.reprs import short_repr
from coordination.kernel.suggestions import unknown_message
from coordination.queues.client.consumer_options import ConsumerOptions, Pool
from coordination.queues.client.options import DECLARATION_OPTIONS
from coordination.queues.core.child_limits import ChildLimits

PREFIX: Final = "tasks."
"""The prefix that turns a task's `queue_name` into the name of a Concord queue.

It keeps task queues apart from the project's other queues, so task workers receive only tasks.
"""

QUEUE_OPTIONS: Final = tuple(option.upper() for option in DECLARATION_OPTIONS)
_INTEGER_OPTIONS: Final = ("max_attempts", "max_length")
_RETRY_OPTIONS: Final = frozenset({"max_attempts", "backoff", "backoff_max"})
CONSUMER_OPTIONS: Final = ("ATOMIC", "TIMEOUT", "POOL")
_CHILD_OPTIONS: Final = {"MAX_TASKS_PER_CHILD": "tasks", "MAX_MEMORY_PER_CHILD": "memory_kib"}
"""The field of `ChildLimits` that each option sets."""
PER_QUEUE_OPTIONS: Final = (*CONSUMER_OPTIONS, *_CHILD_OPTIONS, *QUEUE_OPTIONS, "RETRY_ON")
OPTIONS: Final = ("USING", "ACCEPT_FROM", "QUEUES", *PER_QUEUE_OPTIONS)


def options_by_queue(options: Mapping[str, Any], queues: Collection[str]) -> Mapping[str, Any]:
    """Return OPTIONS["QUEUES"] of a backend that allows these `queues`. Raises InvalidArgument."""
    by_queue = options.get("QUEUES", {})
    if not isinstance(by_queue, Mapping) or not all(
        isinstance(name, str) and isinstance(entry, Mapping) for name, entry in by_queue.items()
    ):
        raise InvalidArgument(
            "OPTIONS['QUEUES'] must map queue names to their options, as in "
            f"{{'mail': {{'MAX_ATTEMPTS': 3}}}}, not {short_repr(by_queue)}."
        )
    for name, entry in by_queue.items():
        if queues and name not in queues:
            raise InvalidArgument(
                f"OPTIONS['QUEUES'] names {name!r}, which is not in the backend's QUEUES "
                f"({', '.join(sorted(queues))}). Correct the name, or add it there."
            )
        for option in entry:
            if option not in PER_QUEUE_OPTIONS:
                message = unknown_message("option", option, PER_QUEUE_OPTIONS)
                raise InvalidArgument(f"OPTIONS['QUEUES'][{name!r}]: {message}")
    return by_queue


def queue_options(options: Mapping[str, Any], queues: Collection[str], name: str) -> dict[str, Any]:
    """Return the options of one queue, as arguments of `queue()`. Raises InvalidArgument."""
    merged = {**options, **options_by_queue(options, queues).get(name, {})}
    given = {option.lower(): merged[option] for option in QUEUE_OPTIONS if option in merged}
    for option in _INTEGER_OPTIONS:
        value = given.get(option)
        if isinstance(value, str) and value.strip().isdecimal():  # from an environment variable
            given[option] = int(value)
    return given


def worker_options(backend: BaseTaskBackend, name: str | None = None) -> ConsumerOptions:
    """Return the options of the backend's worker, or of one queue's. Raises InvalidArgument."""
    shared = _with_consumer_options(ConsumerOptions(), backend.options)
    if name is None:
        return shared
    own = options_by_queue(backend.options, backend.queues).get(name, {})
    try:
        options = _with_consumer_options(shared, own)
    except InvalidArgument as error:
        raise InvalidArgument(f"OPTIONS['QUEUES'][{name!r}]: {error}") from None
    where = f"OPTIONS['QUEUES'][{name!r}]" if "POOL" in own else "OPTIONS"
    require_children(options, queue=name, fix=f"Set 'POOL': 'processes' in {where}")
    return options


def require_children(options: ConsumerOptions, *, queue: str, fix: str) -> None:
    """Raise InvalidArgument if a queue that runs in threads has a limit for child processes."""
    if options.pool is Pool.PROCESSES:
        return
    for option, field in _CHILD_OPTIONS.items():
        if (limit := getattr(options.child_limits, field)) is not None:
            raise InvalidArgument(
                f"{option}={limit} replaces child processes, but the queue {queue!r} runs in "
                f"threads. {fix}, or set {option!r}: None in OPTIONS['QUEUES'][{queue!r}]."
            )


def retried_errors(backend: BaseTaskBackend, name: str | None = None) -> ErrorClasses | None:
    """Return the errors that the settings ask to retry, in the backend or in one of its queues.

    Return None if they have no option about retries. Raises InvalidArgument.
    """
    own = options_by_queue(backend.options, backend.queues).get(name or "", {})
    if "RETRY_ON" in own:
        where = f"OPTIONS['QUEUES'][{name!r}]['RETRY_ON']"
        given = own["RETRY_ON"]
    elif "RETRY_ON" in backend.options:
        where = "OPTIONS['RETRY_ON']"
        given = backend.options["RETRY_ON"]
    else:
        options = queue_options(backend.options, backend.queues, name or "")
        is_asked = options.keys() & _RETRY_OPTIONS or conf.current().queues.is_max_attempts_set
        return ALL_ERRORS if is_asked else None
    if given is None:
        return ALL_ERRORS
    items = given if isinstance(given, tuple | list | set | frozenset) else [given]
    return tuple(_error_class(item, where) for item in items)


def _error_class(item: object, where: str) -> type[BaseException]:
    found = item
    cause = ""
    if isinstance(item, str):
        path = item.strip()
        try:
            found = import_string(path if "." in path else f"builtins.{path}")
        except (ImportError, ValueError, TypeError) as error:
            cause = f" ({error})"
    if isinstance(found, type) and issubclass(found, BaseException):
        return found
    raise InvalidArgument(
        f"{where} must list exception classes or their dotted paths, not {short_repr(item)}"
        f"{cause}. Write it as [ConnectionError, 'smtplib.SMTPException'], or as [] to retry only "
        "after a crash."
    )


def _with_consumer_options(base: ConsumerOptions, options: Mapping[str, Any]) -> ConsumerOptions:
    given = {name.lower(): options[name] for name in CONSUMER_OPTIONS if name in options}
    return replace(base.changed(given), child_limits=_child_limits(base.child_limits, options))


def _child_limits(base: ChildLimits, options: Mapping[str, Any]) -> ChildLimits:
    given = {
        field: _child_limit(option, options[option])
        for option, field in _CHILD_OPTIONS.items()
        if option in options
    }
    return replace(base, **given)


def _child_limit(option: str, value: object) -> int | None:
    if isinstance(value, str) and value.strip().isdecimal():  # from an environment variable
        value = int(value)
    if value is None or (type(value) is int and value > 0):
        return value
    unit = "KiB" if option == "MAX_MEMORY_PER_CHILD" else "tasks"
    raise InvalidArgument(
        f"{option} must be a positive whole number of {unit}, not {short_repr(value, 40)}. Use "
        "None for no limit."
    )
