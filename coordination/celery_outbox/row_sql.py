"""The SQL that the statements on `concord_celery_message` share. See `portable_sql`.

MySQL applies the assignments of an UPDATE in order, so each reads only columns that are set later.
"""

from typing import Final

from coordination import conf
from coordination.celery_outbox.core import transitions
from coordination.celery_outbox.core.loss_rules import LEASE_US
from coordination.celery_outbox.core.repeats import KEEPS_ARGUMENTS, Retained
from coordination.celery_outbox.core.states import COPY_DAYS, UNFINISHED, WITH_ERROR, CeleryState
from coordination.celery_outbox.core.transitions import MessageEvent
from coordination.connections.postgresql.index_hint import BY_INDEX

TABLE: Final = "concord_celery_message"
INDEXED_TABLE: Final = f"{TABLE} {BY_INDEX}"
LEASE_END: Final = f"{{now}} + {LEASE_US}"
WAIT_END: Final = f"{{greatest}}(eta_us, {{now}}) + {LEASE_US}"
"""When a message that is sent now should have reached a worker's pool."""
COPY_US: Final = COPY_DAYS * 24 * 3600 * 1_000_000
UNREPORTED_US: Final = 2**61
"""Added to `due_us` until Celery knows of a discard. So no release prunes the row before that."""


def update(
    event: MessageEvent, changes: str = "", *, where: str, to: CeleryState | None = None
) -> str:
    """Return the UPDATE that applies an event, and then other changes, where a row allows it."""
    sets = ", ".join(filter(None, [assignments(event, to), changes]))
    return f"UPDATE {INDEXED_TABLE} SET {sets} WHERE ({where}) AND {allows(event)}"


def update_only(event: MessageEvent, changes: str, *, where: str) -> str:
    """Like `update`, without the assignments that usually come with the event's state."""
    sets = f"{changes}, state = {target(event)}"
    return f"UPDATE {INDEXED_TABLE} SET {sets} WHERE ({where}) AND {allows(event)}"


def allows(event: MessageEvent) -> str:
    """Return the condition that a row's state allows an event. It uses no index on the state."""
    listed = ", ".join(f"'{state}'" for state in transitions.sources(event))
    return f"COALESCE(state, '') IN ({listed})"


def target(event: MessageEvent) -> str:
    """Return the one state to which an event leads, as a literal."""
    return f"'{transitions.target(event)}'"


def assignments(event: MessageEvent, to: CeleryState | None = None) -> str:
    """Return the assignments that give a row the state to which an event leads."""
    state = transitions.target(event, to)
    return f"state = '{state}'" if state in UNFINISHED else ending(state)


def has_state(state: CeleryState) -> str:
    """Return the condition with which a query finds the rows of a state through an index."""
    return f"state = '{state}'"


def ending(state: CeleryState) -> str:
    """Return the assignments that give a row its last state."""
    if state in (CeleryState.LOST, CeleryState.HELD):
        return f"due_us = {{now}}, ended_us = {{now}}, is_suspect = false, state = '{state}'"
    due_us = kept_until("{now}", expects_copy=state in (CeleryState.REVOKED, CeleryState.DISCARDED))
    failed_ttl_us = conf.current().celery_failed_ttl_ms * 1000
    kept_us = f"{{now}} + {failed_ttl_us}"
    if not failed_ttl_us or state is CeleryState.DISCARDED:
        sets = f"due_us = {due_us}, payload = NULL, failure = NULL"
    elif state is CeleryState.FAILED:
        sets = f"due_us = {kept_us}"
    else:
        sets = f"payload = CASE WHEN retained = '{Retained.MESSAGE}' THEN payload END"
        if state in WITH_ERROR:
            due_us = f"{{least}}({due_us}, {kept_us})"
        else:
            sets += f", failure = CASE WHEN {KEEPS_ARGUMENTS} THEN failure END"
        sets += f", due_us = CASE WHEN {KEEPS_ARGUMENTS} THEN {kept_us} ELSE {due_us} END"
    return f"{sets}, ended_us = {{now}}, is_suspect = false, state = '{state}'"


def kept_until(ended_us: str, *, expects_copy: bool = False) -> str:
    """Return until when an ended row must exist, so that a worker drops a copy of its message."""
    ttl_us = conf.current().op_id_ttl_ms * 1000
    with_copy = f"{{greatest}}(eta_us, {ended_us}) + {max(ttl_us, COPY_US)}"
    if expects_copy:
        return with_copy
    return f"CASE WHEN sends > 1 THEN {with_copy} ELSE {ended_us} + {ttl_us} END"
