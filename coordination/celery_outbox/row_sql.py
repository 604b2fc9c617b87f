"""The SQL that the statements on `concord_celery_message` share. See `portable_sql`.

MySQL applies the assignments of an UPDATE in order, so each reads only columns that are set later.
"""

from typing import Final

from coordination import conf
from coordination.celery_outbox.core import transitions
from coordination.celery_outbox.core.loss_rules import LEASE_US
from coordination.celery_outbox.core.states import COPY_DAYS, UNFINISHED, CeleryState
from coordination.celery_outbox.core.transitions import MessageEvent
from coordination.connections.postgresql.index_hint import BY_INDEX

TABLE: Final = "concord_celery_message"
INDEXED_TABLE: Final = f"{TABLE} {BY_INDEX}"
LEASE_END: Final = f"{{now}} + {LEASE_US}"
WAIT_END: Final = f"{{greatest}}(eta_us, {{now}}) + {LEASE_US}"
"""When a message that is sent now should have reached a worker's pool."""
_COPY_US: Final = COPY_DAYS * 24 * 3600 * 1_000_000


def update(
    event: MessageEvent, changes: str = "", *, where: str, to: CeleryState | None = None
) -> str:
    """Return the UPDATE that applies an event, and then other changes, where a row allows it."""
    sets = ", ".join(filter(None, [assignments(event, to), changes]))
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
    ttl_us = conf.current().op_id_ttl_ms * 1000
    kept_us = f"{{greatest}}(eta_us, {{now}}) + {max(ttl_us, _COPY_US)}"
    if state not in (CeleryState.REVOKED, CeleryState.DISCARDED):
        kept_us = f"CASE WHEN sends > 1 THEN {kept_us} ELSE {{now}} + {ttl_us} END"
    return (
        f"due_us = {kept_us}, ended_us = {{now}}, payload = NULL, is_suspect = false, "
        f"state = '{state}'"
    )
