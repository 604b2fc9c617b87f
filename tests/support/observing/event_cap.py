"""Make PostgreSQL's event table reach its cap without writing that many events."""

from collections.abc import Iterator

import pytest

from tests.support.transactions.ledger import execute

EVENTS_KEPT = 250_000
_IDS = "pg_get_serial_sequence('concord_event_row', 'id')"


@pytest.fixture
def event_cap(transactional_db: None) -> Iterator[None]:
    """Reset the cap's state, which Django's flush does not know, and restore the next event id."""
    ((next_id,),) = execute("default", f"SELECT nextval({_IDS})")
    execute("default", "SELECT setval('concord_event_cap_position', 0)")
    yield
    execute("default", "TRUNCATE concord_event_row, concord_event_gap")
    execute("default", f"SELECT setval({_IDS}, %s)", next_id)


def skip_ids() -> None:
    """Make every existing event old enough for the cap."""
    execute("default", f"SELECT setval({_IDS}, nextval({_IDS}) + %s)", EVENTS_KEPT)


def dropped() -> dict[str, int]:
    """Return the number of dropped events by object type."""
    sql = "SELECT object, sum(events)::bigint FROM concord_event_gap GROUP BY object"
    return dict(execute("default", sql))
