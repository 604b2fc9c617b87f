"""Re-encryption reaches messages in every state, and disturbs neither them nor their consumers."""

import threading

import pytest
from django.db import connections, transaction

from coordination import queue
from coordination.queues import reencryption
from coordination.queues.api import Message
from coordination.queues.core.types import Capability
from coordination.queues.outbox import relay
from coordination.queues.outbox.tables import OutboxMessage
from coordination.queues.stores.message_reencryption import MessageRewrite
from tests.support.databases import ALIASES
from tests.support.queues.consumer_thread import running
from tests.support.queues.consumption import DEADLINE_S, balanced, drained, one
from tests.support.queues.encryption import MARKER, scan_all, use_keys
from tests.support.waiting import until


@pytest.fixture
def scan(using, name, monkeypatch):
    """Return a function that visits the store. Other tests' queues in Redis are left out."""
    store = type(queue(name, using=using).store)
    all_names = store.names
    monkeypatch.setattr(store, "names", lambda self: [n for n in all_names(self) if name in n])

    def visit(*, rewrite):
        own = [each for each in reencryption.locations() if each.name.endswith(f"store {using}")]
        return scan_all(own, rewrite=rewrite)

    return visit


@pytest.mark.needs(Capability.PEEK)
@pytest.mark.parametrize(("old", "new"), [(None, "b"), ("a", "b"), ("a", None)])
def test_every_state_is_rewritten_and_otherwise_unchanged(settings, using, name, scan, old, new):
    use_keys(settings, *filter(None, [old]))
    q = queue(name, using=using)
    for body in ("dead", "retried", "in flight"):
        q.publish(body, headers={"h": body})
    one(q).reject(error="dead")
    one(q).nack(delay=600, error=ValueError("retried"))
    receipt = one(q).receipt
    q.publish_many([1, 2])
    q.publish_many([Message(3, group="g"), Message(4, group="g")])
    use_keys(settings, "b", "a", encrypt=new is not None)
    q, dead = queue(name, using=using), queue(f"{name}.dlq", using=using)

    assert set(scan(rewrite=False).by_key) == {old}
    result = scan(rewrite=True)

    assert (result.rewritten, set(result.by_key), result.uninspected) == (9, {new}, 0)
    assert scan(rewrite=True).rewritten == 0
    use_keys(settings, *filter(None, [new]))
    q = queue(name, using=using)
    (delayed,), (letter,) = q.peek(state="delayed"), dead.peek()
    assert (delayed.body, delayed.error, delayed.attempts) == ("retried", "ValueError: retried", 1)
    assert (letter.headers, letter.error) == ({"h": "dead"}, "dead")
    assert [each.body for each in q.peek(state="in_flight")] == ["in flight"]
    q.ack(receipt)
    assert [each.body for each in drained(q)] == [1, 2, 3, 4]
    assert q.redrive() == 1
    assert one(q).body == "dead"
    balanced(q)


@pytest.mark.needs(Capability.PEEK)
def test_unreadable_message_is_counted_and_left_alone(settings, using, name, scan):
    use_keys(settings, "a")
    queue(name, using=using).publish("x")
    use_keys(settings, "b")

    result = scan(rewrite=True)

    assert (result.rewritten, result.unreadable, result.by_key) == (0, 1, {"a": 1})
    use_keys(settings, "a")
    assert one(queue(name, using=using)).body == "x"


@pytest.mark.needs(Capability.PEEK)
def test_rewrite_does_not_restore_an_acked_message(settings, using, name, scan, monkeypatch):
    queue(name, using=using).publish("x")
    use_keys(settings, "b")
    q, convert = queue(name, using=using), MessageRewrite.message

    def ack_meanwhile(*args):
        one(q).ack()
        return convert(*args)

    monkeypatch.setattr(MessageRewrite, "message", ack_meanwhile)

    assert (scan(rewrite=True).rewritten, q.stats().held) == (0, 0)
    balanced(q)


@pytest.mark.parametrize("using", ["redis"], indirect=True)
def test_message_that_moves_past_the_scan_is_reported(settings, using, name, scan, monkeypatch):
    use_keys(settings, "a")
    queue(name, using=using).publish("x")
    use_keys(settings, "b", "a")
    q, convert = queue(name, using=using), MessageRewrite.message

    def move_meanwhile(*args):
        q.move(f"{name}:new")
        return convert(*args)

    monkeypatch.setattr(MessageRewrite, "message", move_meanwhile)

    assert scan(rewrite=True).uninspected == 1


@pytest.mark.parametrize("using", ["rabbitmq"], indirect=True)
def test_rabbitmq_reports_what_it_cannot_inspect(settings, using, name, scan):
    use_keys(settings, "a")
    q = queue(name, using=using)
    assert q.stats().held == scan(rewrite=True).uninspected == 0

    q.publish("x")
    until(lambda: scan(rewrite=True).uninspected == 1)
    message = one(q)
    assert q.store._state.count_leased(name) == 1
    message.reject()
    until(lambda: q.stats().dead == 1)
    assert scan(rewrite=True).uninspected >= 1


@pytest.mark.django_db(transaction=True, databases=ALIASES)
def test_outbox_is_encrypted_and_rewritten(settings, name):
    use_keys(settings, "a")
    with transaction.atomic():
        queue(name, using="redis").publish(MARKER, headers={"h": MARKER})
        connections["default"].run_on_commit.clear()  # as a crash would
    assert MARKER not in str(OutboxMessage.objects.get().outgoing)
    use_keys(settings, "b", "a")

    outboxes = [
        each for each in reencryption.locations() if each.name == "outbox in database default"
    ]
    assert scan_all(outboxes, rewrite=True).by_key == {"b": 1}

    use_keys(settings, "b")
    assert relay.relay("default") == 1
    assert one(queue(name, using="redis")).headers == {"h": MARKER}


@pytest.mark.cases(ci=1)
@pytest.mark.needs(Capability.PEEK)
@pytest.mark.parametrize("count", [120, pytest.param(3000, marks=pytest.mark.soak)])
def test_keys_rotate_under_load(settings, using, name, scan, threads, count):
    use_keys(settings, "a")
    q = queue(name, using=using)
    old = [f"old {number}" for number in range(count)]
    for start in range(0, count, 1000):
        q.publish_many(old[start : start + 1000])
    use_keys(settings, "b", "a")
    q, handled, new = queue(name, using=using), set(), []
    started, rotated = threading.Event(), threading.Event()

    def publish():
        try:
            while not rotated.wait(0.02):
                new.append(f"new {len(new)}")
                q.publish(new[-1])
        finally:
            connections.close_all()

    def handle(message):
        started.set()
        if message.attempts == 1 and message.body.startswith("old"):
            message.nack(delay=600, error="later")  # still there when the old key is dropped
        else:
            handled.add(message.body)

    with running(q, handle, concurrency=2):
        publisher = threads.submit(publish)
        try:
            assert started.wait(DEADLINE_S)
            until(lambda: "a" not in scan(rewrite=True).by_key)
        finally:
            rotated.set()
        publisher.result()

    use_keys(settings, "b")
    q = queue(name, using=using)
    target = queue(f"{name}.dlq", using=using)
    q.move(target.name)
    left = [each.body for each in drained(target)]
    assert sorted([*handled, *left]) == sorted(old + new)
    balanced(q)


@pytest.mark.needs(Capability.MOVE)
def test_moved_message_opens_after_the_old_key_is_dropped(settings, using, name, scan):
    use_keys(settings, "a")
    source = queue(f"{name}.dlq", using=using)
    source.publish("x")
    source.move(name)
    use_keys(settings, "b", "a")

    assert scan(rewrite=True).by_key == {"b": 2}  # the message and its permit

    use_keys(settings, "b")
    assert one(queue(name, using=using)).body == "x"
