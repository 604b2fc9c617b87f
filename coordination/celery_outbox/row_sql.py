"""The SQL that the statements on `concord_celery_message` share. See `portable_sql`.

MySQL applies the assignments of an UPDATE in order, so each reads only columns that are set later.
"""

from collections.abc import Iterable
from typing import Final

from coordination import conf
from coordination.celery_outbox.core.loss_rules import LEASE_US
from coordination.celery_outbox.core.states import COPY_DAYS, CeleryState
from coordination.connections.postgresql.index_hint import BY_INDEX

TABLE: Final = "concord_celery_message"
INDEXED_TABLE: Final = f"{TABLE} {BY_INDEX}"
STATE: Final = "COALESCE(state, '')"
"""The state, for a statement that has a better index than those on the state."""
LEASE_END: Final = f"{{now}} + {LEASE_US}"
WAIT_END: Final = f"{{greatest}}(eta_us, {{now}}) + {LEASE_US}"
"""When a message that is sent now should have reached a worker's pool."""
_COPY_US: Final = COPY_DAYS * 24 * 3600 * 1_000_000


def listed(states: Iterable[CeleryState]) -> str:
    """Return the states as an SQL list."""
    return "({})".format(", ".join(f"'{state}'" for state in states))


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
