"""Wherever an atomic consumer dies, its message takes effect once and is acked."""

import pytest

from tests.support.databases import ALIASES
from tests.support.queues.consumer_thread import running
from tests.support.waiting import until

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize(
    ("using", "point", "committed", "unacked"),
    [
        ("postgresql", "queue.body.before", 0, 1),
        ("redis", "queue.atomic.before", 0, 1),
        ("postgresql", "queue.atomic.after", 1, 1),
        ("redis", "queue.body.after", 1, 1),
        ("redis", "queue.settle.after", 1, 0),
    ],
    indirect=["using"],
)
def test_message_of_a_killed_consumer_takes_effect_once(
    made, effects, die_at, point, committed, unacked
):
    q = made(visibility=1 if unacked else 300, max_attempts=99)
    q.publish("x")

    def handle(_):
        effects.add("x")

    die_at(point, lambda: q.run(handle, atomic=effects.alias))
    assert (effects.counts()["x"], q.stats().held) == (committed, unacked)
    with running(q, handle, atomic=effects.alias):
        until(lambda: q.stats().held == 0)

    assert effects.counts() == {"x": 1}
    assert q.stats().totals.acked == 1
