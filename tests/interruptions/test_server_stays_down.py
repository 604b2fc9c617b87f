"""Redis applies a request, loses the reply and refuses the retry.

Unlike the table's cells, these calls have a generous deadline, so a busy machine also retries.
"""

from contextlib import closing, contextmanager

import pytest
from django.db import connection, transaction

from coordination import LockLost, OutcomeUnknown, counter, fenced_value, lock, queue
from coordination.locks.stores.backends import lock_store
from coordination.queues.outbox import relay
from tests.support.databases import ALIASES
from tests.support.deadlines import GENEROUS_S
from tests.support.interruptions import protocols, ways
from tests.support.interruptions.network import Network
from tests.support.queues import outbox
from tests.support.slow_replies import delay_replies
from tests.support.waiting import until

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)

USING = "proxied"


@pytest.fixture
def network(own_redis, settings):
    with closing(Network()) as network:
        port = network.proxy(own_redis.port, protocols.Protocol())
        store = {
            "BACKEND": "redis",
            "LOCATION": f"redis://127.0.0.1:{port}/0",
            "OPTIONS": {"DEADLINE": GENEROUS_S},
        }
        stores = settings.COORDINATION["STORES"] | {USING: store}
        settings.COORDINATION = settings.COORDINATION | {"STORES": stores}
        yield network


@contextmanager
def down_after_writing(network, marker):
    """Take the server down for the rest of the block, after the request that contains `marker`."""

    def strike(link):
        if marker.encode() in link.request:
            ways.down_after(link, caller=None)
        else:
            network.arm(1, strike)
            link.deliver()

    network.arm(1, strike)
    yield
    network.heal()


@pytest.mark.guarantee(name="idempotency")
@pytest.mark.cases(quick="all")
@pytest.mark.parametrize(
    "write",
    [
        pytest.param(lambda n: queue("a", using=USING).publish(n), id="queue"),
        pytest.param(lambda n: counter("a", using=USING).add(n), id="counter"),
        pytest.param(lambda n: fenced_value("a", using=USING).set(n, token=1), id="fenced_value"),
    ],
)
def test_outcome_stays_unknown_if_the_retry_is_refused(network, write):
    write(1)  # loads the script
    with down_after_writing(network, "123456789"), pytest.raises(OutcomeUnknown) as caught:
        write(123456789)
    assert caught.value.applied is None


def test_outbox_does_not_duplicate_a_message_whose_reply_was_lost(network):
    q = queue("a", using=USING)
    q.publish("loads the script")
    with transaction.atomic():
        q.publish("relayed")
        connection.run_on_commit.clear()  # as if the process had died
    outbox.make_due()
    with down_after_writing(network, "relayed"):
        relay.relay_all()
    ((_, attempts, _),) = outbox.rows()
    assert attempts > 0
    until(lambda: q.stats().ready == 2)

    outbox.make_due()
    relay.relay_all()

    assert outbox.rows() == []
    assert q.stats().totals.published == 2


def test_lock_that_was_lost_with_its_connection_is_released_after_the_outage(network, monkeypatch):
    releases = delay_replies(monkeypatch, lock_store(USING), "release")

    def work():
        with lock("a", using=USING, ttl=300) as grant:
            with pytest.raises(OutcomeUnknown):
                counter("outage", using=USING).add(1)
            grant.mark_lost("disconnected")  # as on ZooKeeper, whose session can survive

    with down_after_writing(network, "outage"):
        with pytest.raises(LockLost):
            work()
        until(lambda: len(releases) >= 3, "a failed background release is retried")
    until(lambda: not lock("a", using=USING).info().holders)
