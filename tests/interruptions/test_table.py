"""Every public call and background role, interrupted at every request in every way.

After each fault the call must have ended in time, its result or `applied` must agree with the
store, and a second caller must be able to go on. CONTRIBUTING.md says how to add a row.
"""

import pytest

from tests.support.interruptions.rows import ROWS
from tests.support.interruptions.trial import interrupt_everywhere
from tests.support.interruptions.ways import WAYS
from tests.support.interruptions.world import Worlds

STORES = ("postgresql", "redis", "sqlite", "zookeeper", "paxos", "rabbitmq")
# In the order of the stores, because neighbours with one store share its world.
CELLS = [
    pytest.param(store, row, way, id=f"{store}-{row.id}-{way.name}")
    for store in STORES
    for row in ROWS
    for way in WAYS
    if store in row.stores and way.applies_to(row, store)
]


@pytest.fixture(scope="module")
def worlds(request, django_db_setup, django_db_blocker):
    with django_db_blocker.unblock(), Worlds(request) as worlds:
        yield worlds


@pytest.mark.django_db(transaction=True, databases="__all__")
@pytest.mark.sample(60)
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


@pytest.fixture
def _django_db_helper():
    """Leave the databases to `worlds`, which empties them once."""
