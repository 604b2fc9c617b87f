"""Every public call and background role, interrupted at every request in every way.

After each fault the call must have ended in time, its result or `applied` must agree with the
store, and a second caller must be able to go on. README.md says how to add a row.
"""

import pytest

from tests.support.interruptions.rows import ROWS
from tests.support.interruptions.trial import interrupt_everywhere
from tests.support.interruptions.ways import WAYS
from tests.support.interruptions.world import Worlds

STORES = ("postgresql", "redis", "sqlite", "zookeeper", "paxos", "rabbitmq")
#: Cheap cells that together cover each store and each way.
USUAL_CELLS = {
    "postgresql-Counter.add-half_open",
    "postgresql-Lock.release-cut_short",
    "postgresql-atomic.two_databases-reset_after",
    "postgresql-queue.publish-read_only",
    "postgresql-queue.publish-reset_after",
    "redis-Counter.add-denied_command",
    "redis-Counter.add-stall",
    "redis-Lock.aacquire-cancellation",
    "redis-Lock.acquire-signal",
    "redis-Lock.acquire-silence",
    "redis-queue.publish-down_after",
    "sqlite-Counter.add-error_reply",
    "zookeeper-MultiLock.acquire-down_after",
    "paxos-WriteOnce.read-reset_before",
    "rabbitmq-queue.ack-reset_after",
}


def cell(store, row, way):
    name = f"{store}-{row.id}-{way.name}"
    marks = [pytest.mark.cases(ci="all")] if name in USUAL_CELLS else []
    return pytest.param(store, row, way, id=name, marks=marks)


# In the order of the stores, because neighbours with one store share its world.
CELLS = [
    cell(store, row, way)
    for store in STORES
    for row in ROWS
    for way in WAYS
    if store in row.stores and way.applies_to(row, store)
]


def test_usual_cells_cover_each_store_and_each_way():
    usual = [each.values for each in CELLS if each.id in USUAL_CELLS]
    assert len(usual) == len(USUAL_CELLS)
    assert {store for store, _, _ in usual} == set(STORES)
    assert {way for _, _, way in usual} == set(WAYS)


@pytest.fixture(scope="module")
def worlds(request, django_db_setup, django_db_blocker):
    with django_db_blocker.unblock(), Worlds(request) as worlds:
        yield worlds


@pytest.mark.cases(ci=10)
@pytest.mark.django_db(transaction=True, databases="__all__")
@pytest.mark.timeout(600)
@pytest.mark.parametrize(("store", "row", "way"), CELLS)
def test_interrupted(worlds, store, row, way):
    if row.scene.needs_empty_store:
        worlds.discard()
    try:
        interrupt_everywhere(worlds.of(store), row, way)
    except BaseException:
        worlds.discard()
        raise
    if way.name == "down_after":  # idle threads would bring its closed connections to the next cell
        worlds.discard()


@pytest.fixture
def _django_db_helper():
    """Leave the databases to `worlds`, which empties them once."""
