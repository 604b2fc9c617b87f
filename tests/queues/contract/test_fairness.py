"""A message whose delay ends goes behind the ready messages, and ahead of later ones."""

import secrets
from collections import Counter
from datetime import timedelta

import pytest

from coordination import Message, Postpone, queue
from coordination.queues.client import acknowledgements
from coordination.queues.core.types import Capability, SettleAction, Settlement
from coordination.queues.stores import sql_store
from tests.support.databases import ALIASES
from tests.support.queues.consumer_thread import running
from tests.support.queues.consumption import balanced, drained, one
from tests.support.waiting import pass_time, until

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)

DELAY_MS = 10
DELAY_S = DELAY_MS / 1000


def postpone(q, deliveries):
    releases = [Settlement(each.receipt, SettleAction.RELEASE, DELAY_MS) for each in deliveries]
    acknowledgements.try_settle(q.store, q.declared, releases)


def end_delays(q):
    """Make the delayed messages ready, without delivering any."""
    pass_time(DELAY_S)
    q.pause(publishing=False, consuming=True)
    until(lambda: not q.reserve() and not q.stats().delayed)
    q.resume()


def bodies(messages):
    return [each.body for each in messages]


@pytest.mark.guarantee(name="delivery")
@pytest.mark.cases(quick="all")
def test_failing_and_postponed_messages_overtake_a_ready_one_at_most_once(made):
    q = made(max_attempts=100)
    first_round = q.publish_many(["postpone", "fail"] * 4 + ["ordinary"])
    delivered = []

    def work_until_delivered(id_):
        start = len(delivered)
        while id_ not in delivered:
            message = one(q)
            assert message.id not in delivered[start:]
            delivered.append(message.id)
            pass_time(2 * DELAY_S)  # the previous message is due again
            if message.body == "postpone":
                postpone(q, [message])
            elif message.body == "fail":
                message.nack(delay=DELAY_S)
            else:
                message.ack()

    work_until_delivered(first_round[-1])
    assert delivered == first_round
    for _ in range(2):
        work_until_delivered(q.publish("ordinary"))
    balanced(q)


@pytest.mark.needs(Capability.PEEK)
def test_due_messages_go_between_the_ready_and_the_later_ones(q):
    q.publish_many(["postponed", "failed"])
    postponed, failed = q.reserve(batch=2)
    postpone(q, [postponed])
    failed.nack(delay=DELAY_S)
    q.publish("delayed", delay=DELAY_S)
    for number in range(3):
        q.publish(number)
    end_delays(q)
    q.publish("later")

    assert bodies(q.peek(1)) == [0]
    assert bodies(drained(q)) == [0, 1, 2, "postponed", "failed", "delayed", "later"]
    balanced(q)


@pytest.mark.needs(Capability.PEEK)
def test_due_message_does_not_shrink_the_batches_before_it(q):
    q.publish("delayed", delay=DELAY_S)
    for number in range(3):
        q.publish(number)
    end_delays(q)
    assert bodies(q.reserve(batch=3)) == [0, 1, 2]


@pytest.mark.needs(Capability.PEEK)
def test_messages_that_are_due_together_keep_their_order(q):
    q.publish_many([Message(number, delay=DELAY_S) for number in range(600)])
    pass_time(DELAY_S)
    assert bodies(drained(q, at_least=600)) == list(range(600))


@pytest.mark.needs(Capability.PRIORITY, Capability.GROUPS)
def test_due_message_keeps_its_priority_and_its_turn_in_its_group(q):
    q.publish("urgent", priority=9)
    q.publish_many([Message("first", group="ann"), Message("second", group="ann")])
    postpone(q, q.reserve(batch=2))
    q.publish_many(["ready", Message("urgent and ready", priority=9)])
    end_delays(q)
    assert bodies(drained(q)) == ["urgent and ready", "urgent", "ready", "first", "second"]


@pytest.mark.needs(Capability.PEEK)
def test_selected_messages_stay_selected_when_they_become_due(q, monkeypatch):
    monkeypatch.setattr(sql_store, "SCAN_PAGE_SIZE", 2)
    store, declared = q.store, q.declared
    q.publish_many(range(3))
    scanned = sorted(store.scan(declared))
    keys = [(each.seq, each.id) for each in scanned]
    last_seq = store.last_seq(declared)
    for _ in range(2):
        postpone(q, q.reserve(batch=3))
        end_delays(q)

    assert sorted(store.scan(declared)) == scanned
    assert not list(store.scan(declared, after_seq=last_seq))
    assert bodies(store.read(declared, keys)) == [0, 1, 2]

    q.publish("later")
    step = {"limit": 10, "metadata": {}}
    store.transfer(
        declared,
        keys[:1],
        to=None,
        op=secrets.token_hex(8),
        cursor=None,
        dead_letters_of=None,
        **step,
    )
    assert bodies(q.peek()) == [1, 2, "later"]
    store.purge(declared, op=secrets.token_hex(8), cursor=store.first_cursor(last_seq), **step)
    assert bodies(q.peek()) == ["later"]


@pytest.mark.needs(Capability.GROUPS)
def test_redrive_keeps_the_order_of_a_group_whose_first_dead_letter_was_postponed(q):
    q.publish_many([Message(number, group="ann") for number in range(3)])
    for _ in range(3):
        one(q).reject()
    dead_letters = queue(q.declared.dead_letter, using=q.store.alias)
    postpone(dead_letters, [one(dead_letters)])
    end_delays(dead_letters)

    assert q.redrive(limit=2) == 2
    assert bodies(drained(q)) == [0, 1]


@pytest.mark.needs(Capability.PEEK)
def test_postponed_message_is_due_after_the_requested_delay(q):
    delay = timedelta(hours=1)
    q.publish("x")
    started_at = q.stats().at

    def handle(message):
        raise Postpone(delay)

    with running(q, handle):
        (delayed,) = until(lambda: q.peek(state="delayed"))
    assert started_at + delay <= delayed.at <= q.stats().at + delay


@pytest.mark.guarantee(name="delivery")
@pytest.mark.cases(quick="all")
@pytest.mark.needs(Capability.GROUPS)
def test_postponed_message_holds_up_only_its_group(q):
    q.publish_many([Message("postponed", group="ann"), Message("second", group="ann")])
    an_hour = Settlement(one(q).receipt, SettleAction.RELEASE, 3_600_000)
    acknowledgements.try_settle(q.store, q.declared, [an_hour])
    q.publish("third", group="ann")
    q.publish("other group", group="bob")
    q.publish("no group")

    assert sorted(bodies(drained(q))) == ["no group", "other group"]
    assert q.stats().held == 3


@pytest.mark.cases(ci=1)
def test_two_consumers_take_a_thousand_postponed_messages_in_turn(q):
    q.publish_many(range(1000))
    calls = []

    def handle(message):
        calls.append(message.body)
        if message.body != "ordinary":
            raise Postpone(0)

    def rounds():
        counts = Counter(calls.copy())
        return min(counts[number] for number in range(1000))

    with running(q, handle), running(q, handle):
        until(lambda: rounds() >= 1)
        q.publish("ordinary")
        published_at = len(calls)
        until(lambda: "ordinary" in calls and rounds() >= 2)
    # One round, and a margin for the other consumer's work while this message was prefetched.
    assert calls.index("ordinary") - published_at < 3000
    balanced(q)
