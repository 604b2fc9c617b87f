"""Records interventions in the audit log, and refuses them if COORDINATION["READ_ONLY"] is set."""

import getpass
import logging
import os
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from itertools import batched, islice
from typing import Any, Final

from coordination import conf
from coordination.exceptions import (
    CoordinationError,
    InvalidArgument,
    NotPermitted,
    StoreUnavailable,
)
from coordination.kernel.reprs import short_repr
from coordination.kernel.text_sanitizer import note_text
from coordination.runtime.process_identity import identity
from coordination.security.audit import repository
from coordination.security.audit.actions import Action, EntryStatus
from coordination.security.audit.chain import Entry
from coordination.security.audit.repository import NoAuditLog
from coordination.security.audit.results import ActionCounts, ActionResult, conclude

logger = logging.getLogger("coordination.audit")

ITEMS_MAX: Final = 1_000
"""The most items of one list or dict in `before` and `after` that are recorded."""
_DEPTH_MAX: Final = 4
_READ_ONLY: Final = (
    "Concord is read-only, so it refuses all interventions. To allow them, set "
    "COORDINATION['READ_ONLY'] to False."
)


@dataclass(slots=True, kw_only=True)
class RunningIntervention:
    """Collects details while an operator action runs, to record with its result in the audit log.

    Never put a payload or a secret here.
    """

    object: str
    before: dict[str, Any] = field(default_factory=dict)
    after: dict[str, Any] = field(default_factory=dict)
    changed_ids: list[str] | None = None
    """For an action on several objects, the ids of those that it has changed."""
    counts: ActionCounts | None = None
    """Each action must set this. Otherwise its outcome is recorded as unknown."""
    problem: str = ""
    """Why the action has missed its aim, if it ends without an exception."""
    error: BaseException | None = None
    """An error that ended the action, if the action returns it instead of raising it."""
    has_ended: bool = False


_origin: ContextVar[tuple[str, str]] = ContextVar("concord_audit_origin", default=("python", ""))
_running: ContextVar[RunningIntervention | None] = ContextVar("concord_audit", default=None)
_collected: ContextVar[tuple[str, list[ActionResult]] | None] = ContextVar(
    "concord_audit_results", default=None
)


@contextmanager
def collect_results(entry_point: str = "") -> Iterator[list[ActionResult]]:
    """Yield a list that receives the result of each operator action in the block.

    An action that runs as a part of another one is left out, and so is one from another
    `entry_point`, if that is given.
    """
    results: list[ActionResult] = []
    token = _collected.set((entry_point, results))
    try:
        yield results
    finally:
        _collected.reset(token)


@contextmanager
def origin(entry_point: str, *, address: str = "") -> Iterator[None]:
    """Set the entry point that the audit log records for operator actions in the block.

    `entry_point` is "dashboard", "admin", "command" or "task".

    `address` is the client's address. It defaults to this process's host name and process id.
    """
    token = _origin.set((entry_point, address))
    try:
        yield
    finally:
        _origin.reset(token)


@contextmanager
def intervention(
    action: Action,
    *,
    object: str,  # noqa: A002
    name: Any,
    actor: Any,
    reason: Any,
    before: Mapping[str, Any] | None = None,
    ids: Sequence[str] = (),
) -> Iterator[RunningIntervention]:
    """Record the block in the audit log as one operator action.

    A "started" entry is committed before the block runs. A second entry holds its result or error.

    Validate the arguments inside the block, so that a refusal is recorded too. Inside another
    intervention on the same kind of `object`, the block is a step of that one and gets no entries.

    `ids` are those of the objects that an action on several has selected. The "started" entry lists
    them, so that their pages find the action even if its process dies.

    Raises:
        NotPermitted: COORDINATION["READ_ONLY"] is set.
        StoreUnavailable: the "started" entry could not be recorded, so the block did not run.
    """
    running = RunningIntervention(object=object, before=dict(before or {}))
    outer = _running.get()
    if outer is not None and outer.has_ended:
        outer = None
    if outer is not None and outer.object == object:
        yield running
        if running.changed_ids:
            outer.changed_ids = outer.changed_ids or []
            outer.changed_ids += running.changed_ids
        return
    entry = new_entry(action, object=object, name=name, actor=actor, reason=reason, before=before)
    if conf.current().read_only and action is not Action.VIEW_PAYLOAD:
        refusal = NotPermitted(_READ_ONLY)
        _append_or_log(entry | _columns(conclude(None, error=refusal), after={}))
        raise refusal
    selected = {} if not ids or list(ids) == [name] else _id_lists("ids", ids)
    number = _append_intent(entry | {"before": entry["before"] | selected})
    token = _running.set(running)
    try:
        yield running
    except BaseException as error:
        running.error = error
        raise
    finally:
        running.has_ended = True
        _running.reset(token)
        result = conclude(running.counts, error=running.error, problem=running.problem)
        if outer is None:
            _collect(result)
        entry |= _columns(result, after=running.after)
        entry |= {"before": _plain(running.before), "intent_id": number}
        if running.changed_ids is not None:
            entry["after"] |= _id_lists("changed_ids", running.changed_ids)
        if number is None:
            logger.warning("Not in the audit log: %s", repository.summary(entry))
        else:
            _append_or_log(entry)


def _collect(result: ActionResult) -> None:
    if (collector := _collected.get()) is not None:
        entry_point, results = collector
        if entry_point in {"", _origin.get()[0]}:
            results.append(result)


def add_details(**details: Any) -> None:
    """Add to `before` in the result of the enclosing `intervention()`, if there is one."""
    if (running := _running.get()) is not None:
        running.before |= details


def record_refusal(
    action: Action,
    *,
    object: str,  # noqa: A002
    name: Any,
    actor: Any,
    reason: Any,
    cause: str | Exception,
    before: Mapping[str, Any] | None = None,
) -> None:
    """Record in the audit log that an operator action was refused before it started.

    If the entry cannot be written, report that through Python's logging instead of raising.
    """
    entry = new_entry(action, object=object, name=name, actor=actor, reason=reason, before=before)
    _append_or_log(entry | {"status": EntryStatus.REFUSED, "error": _text(cause)})


def record_result(
    action: str, result: ActionResult, *, after: Mapping[str, Any], **columns: Any
) -> None:
    """Record how an action ended in the background. `columns` are as for `new_entry`."""
    _append_or_log(new_entry(action, **columns) | _columns(result, after=after))


def system_user() -> str:
    """Return the operating system's user name, which is the actor when no other user is known."""
    try:
        return getpass.getuser()
    except KeyError, OSError:  # a container's user often has no name
        return f"uid {os.getuid()}"


def new_entry(
    action: str, *, before: Mapping[str, Any] | None = None, **texts: Any
) -> dict[str, Any]:
    """Return the columns of an audit log entry that says that an action has started.

    `texts` holds the values of text columns, such as `actor`. The columns `entry_point` (such as
    "dashboard") and `address` (the client's) default to those of the enclosing `origin()` block.
    """
    entry_point, address = _origin.get()
    texts = {"entry_point": entry_point, "address": address or identity(), **texts}
    return {
        "at": None,
        "status": EntryStatus.STARTED,
        "intent_id": None,
        "action": action,
        "before": _plain(before or {}),
        "after": {},
        "error": "",
        "source": "",
        **{column: _text(value) for column, value in texts.items()},
    }


def _append_intent(entry: Entry) -> int | None:
    """Append an action's "started" entry. Return its number, or None if there is no audit log."""
    try:
        return repository.append(entry)
    except NoAuditLog as error:
        logger.warning("Not in the audit log: %s. %s", repository.summary(entry), error)
        return None
    except CoordinationError as error:
        logger.error("Refused without the audit log: %s. %s", repository.summary(entry), error)  # noqa: TRY400
        raise StoreUnavailable(
            "The action was refused, because it could not be recorded in the audit log. Try again "
            f"when the database is available. {error}",
            name=entry["name"],
            store=conf.current().transactions.using,
            reason=error.reason,
        ) from error


def _append_or_log(entry: Entry) -> None:
    """Append an entry to the audit log. If that fails, log the error instead of raising it.

    Raising would hide the result or error of the audited action from the caller.
    """
    try:
        repository.append(entry)
    except CoordinationError as error:
        level = logging.WARNING if isinstance(error, NoAuditLog) else logging.ERROR
        logger.log(level, "Not in the audit log: %s. %s", repository.summary(entry), error)


def _columns(result: ActionResult, *, after: Mapping[str, Any]) -> dict[str, Any]:
    return {
        "status": result.status,
        "after": _plain({**result.counts.to_json(), **after}),
        "error": _text(result.error),
    }


def _text(value: Any) -> str:
    """Convert any value, even an action's invalid argument, to text for an audit log entry.

    PostgreSQL must store the text unchanged, or the entry would no longer match its HMAC.
    """
    try:
        return "" if value is None else note_text(value, what="value")
    except InvalidArgument:
        return _text(short_repr(value))


def _id_lists(key: str, ids: Sequence[str]) -> dict[str, list[list[str]]]:
    """Return all the ids under `key`, in lists of `ITEMS_MAX`."""
    return {key: [list(map(_text, batch)) for batch in batched(ids, ITEMS_MAX, strict=False)]}


def _plain(value: Any, depth: int = 0) -> Any:
    """Convert `value` to JSON data that PostgreSQL's `jsonb` stores unchanged.

    Floats become strings: `jsonb` would reformat them, which would invalidate the entry's HMAC.
    """
    if value is None or (isinstance(value, int) and value.bit_length() <= 128):
        return value
    if isinstance(value, str) or not isinstance(value, Collection) or depth == _DEPTH_MAX:
        return _text(value)
    if isinstance(value, Mapping):
        items = islice(value.items(), ITEMS_MAX)
        return {_text(key): _plain(each, depth + 1) for key, each in items}
    return [_plain(each, depth + 1) for each in islice(value, ITEMS_MAX)]
