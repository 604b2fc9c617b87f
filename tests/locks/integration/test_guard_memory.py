"""Locks around and inside transactions leave no objects behind, in any context of one process."""

import gc
from collections import Counter
from itertools import count

import pytest

from tests.support.contexts.catalog import CONTEXTS
from tests.support.locks.numbering import BriefHolder

pytestmark = pytest.mark.django_db(transaction=True, databases="__all__")

CALLS = 200
ROUNDS = 3
USUAL = [("async_to_sync", "outside"), ("long_lived_loop", "outside")]
CASES = [
    pytest.param(
        name, placement, marks=[pytest.mark.cases(ci="all")] if (name, placement) in USUAL else []
    )
    for name, context in CONTEXTS.items()
    for placement in ("outside", "inside")
    if context.start_worker is None
]


def live_objects():
    gc.collect()
    return Counter(type(each).__qualname__ for each in gc.get_objects())


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize(("name", "placement"), CASES)
def test_objects_level_off(name, placement, contexts, tmp_path):
    journals = (str(tmp_path / str(number)) for number in count())

    def growth(calls):
        before = live_objects()
        for _ in range(calls):
            holder = BriefHolder(journal=next(journals), name="test:memory", placement=placement)
            outcome = contexts.run(name, holder)
        if not CONTEXTS[name].begins_late:
            assert outcome.transactions == [None]
        after = live_objects()
        after.subtract(before)
        return after

    growth(20)  # fills pools and caches
    # A leak adds an object of one type for each call, in every round. A background thread that has
    # stopped while the objects were counted adds a hundred of many types when it starts again.
    for _ in range(ROUNDS):
        grown = growth(CALLS)
        if max(grown.values()) < CALLS / 2:
            return
    pytest.fail(f"{CALLS} more calls left {grown.total()} objects: {grown.most_common(8)}")
