"""`published`, `messages` and `drain` of the fixture `concord`, and the mixin's guard."""

from contextlib import ExitStack
from contextvars import ContextVar

import pytest
from django.conf import settings as django_settings
from django.core.cache import caches
from django.db import transaction
from django.test import TestCase, override_settings
from django.utils.functional import lazy

from coordination import (
    Postpone,
    Reject,
    counter,
    distributed_transaction,
    fenced_value,
    lock,
    optimistic,
    queue,
    registry,
)
from coordination.exceptions import InvalidArgument, StoreUnavailable, TransactionAborted
from coordination.testing import ConcordTestMixin
from coordination.testing.queue_sandbox import sandbox
from tests.support.connections.own_redis import as_only_store
from tests.support.databases import ALIASES
from tests.support.testing.case_transactions import as_test_case
from tests.support.testing.late_broker import redeliver_late
from tests.support.waiting import DEADLINE_S

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)


@pytest.fixture(params=["redis", "database"])
def mail(request, concord):
    return queue("mail", using=request.param, max_attempts=3)


def fail(delivery):
    raise KeyError(delivery.body)


@pytest.mark.cases(quick=1)
def test_messages_have_their_options(concord, mail):
    id_ = mail.publish({"to": 7}, headers={"a": 1}, priority=3, group="g", delay=60)

    (message,) = concord.messages(mail)

    assert (message.id, message.body, message.headers) == (id_, {"to": 7}, {"a": 1})
    assert (message.priority, message.group, message.delay) == (3, "g", 60)
    assert concord.published(queue("other", using=mail.store.alias)) == []


def test_duplicates_and_rolled_back_messages_are_not_shown(concord, mail):
    for body in ("once", "duplicate"):
        mail.publish(body, dedup_id="same")
        mail.publish("repeated", op_id="same")
    with transaction.atomic():
        mail.publish("rolled back")
        transaction.set_rollback(True)

    assert concord.published(mail) == ["once", "repeated"]


def test_messages_of_a_distributed_transaction_are_shown_if_it_commits(concord, mail):
    with distributed_transaction("commits") as tx:
        tx.publish("mail", "committed", using=mail.store.alias)
    tx.result(until="applied")
    with pytest.raises(TransactionAborted), distributed_transaction("aborts") as tx:
        tx.publish("mail", "aborted", using=mail.store.alias)
        tx.add("stock", -1, minimum=0)

    assert concord.published(mail) == ["committed"]


def test_drain_also_handles_what_the_handler_publishes(concord, mail):
    def count_down(delivery):
        if delivery.body:
            mail.publish(delivery.body - 1)

    mail.publish(2)

    assert [each.body for each in concord.drain(mail, count_down)] == [2, 1, 0]
    assert mail.stats().totals.acked == 3


def test_drain_raises_the_error_of_the_handler_and_keeps_the_message(concord, mail):
    mail.publish("bad")

    with pytest.raises(KeyError, match="bad"):
        concord.drain(mail, fail)

    assert [each.attempts for each in mail.reserve()] == [2]


def test_drain_can_retry_until_the_message_is_a_dead_letter(concord, mail):
    mail.publish("bad")

    deliveries = concord.drain(mail, fail, raise_errors=False)

    assert [each.attempts for each in deliveries] == [1, 2, 3]
    assert mail.stats().dead == 1


def test_drain_stops_a_handler_that_loops(concord, mail):
    mail.publish(0)

    with pytest.raises(AssertionError, match="after 5 deliveries"):
        concord.drain(mail, lambda _: mail.publish(0), limit=5)


def test_drain_rejects_bad_arguments(concord):
    async def handler(delivery):
        """An async handler, which `drain` would never await."""

    with pytest.raises(InvalidArgument, match="handler"):
        concord.drain("mail", handler)
    with pytest.raises(InvalidArgument, match="limit"):
        concord.drain("mail", fail, limit=0)


def test_data_outside_the_sandbox_is_hidden_and_kept():
    def state():
        return (
            counter("kept", using="redis").get(),
            fenced_value("kept", using="redis").get(),
            optimistic.run(lambda attempt: attempt.value, "kept", using="redis"),
            caches["default"].get("kept"),
        )

    with sandbox(), lock("kept", using="redis") as grant:
        counter("kept", using="redis").add(1)
        fenced_value("kept", using="redis").set(1, token=grant)
        optimistic.run(lambda attempt: attempt.set(1), "kept", using="redis")
        caches["default"].set("kept", 1)

        with sandbox():
            assert state() == (0, None, None, None)
        assert state() == (1, 1, 1, 1)


def test_only_a_server_of_the_current_settings_must_be_reachable_for_the_cleanup(
    own_redis, settings
):
    def use(store):
        with sandbox(), pytest.raises(StoreUnavailable):
            store.call("GET", "anything")

    usual = settings.COORDINATION
    as_only_store(own_redis, settings).kill()
    stopped = registry.redis_store("redis")
    with pytest.raises(StoreUnavailable):
        use(stopped)

    settings.COORDINATION = usual
    use(stopped)  # as the renewal of a lock that an earlier test did not release does


def test_lazy_cache_prefix_still_separates_tenants(settings):
    tenant = ContextVar("tenant", default="north")
    settings.CACHES = {
        "default": settings.CACHES["default"] | {"KEY_PREFIX": lazy(tenant.get, str)()}
    }

    with sandbox():
        caches["default"].set("invoices", "north")
        tenant.set("south")
        assert caches["default"].get("invoices") is None


def test_prefix_is_restored_if_another_setting_is_restored_later():
    before = caches["default"].key_prefix

    # The order of pytest's teardown for a test that takes `settings` and then `concord`.
    with ExitStack() as settings_fixture, sandbox():
        settings_fixture.enter_context(override_settings(APPEND_SLASH=False))

    assert django_settings.CACHES["default"].get("KEY_PREFIX", "") == before


def test_mixin_after_testcase_is_rejected():
    with pytest.raises(TypeError, match=r"Wrong\(ConcordTestMixin, TestCase\)"):

        class Wrong(TestCase, ConcordTestMixin):
            pass


def test_drain_postpones_and_rejects(concord, mail):
    mail.publish_many(["later", "never"])

    def handle(message):
        raise Postpone(600) if message.body == "later" else Reject("no address")

    assert len(concord.drain(mail, handle)) == 2
    assert (mail.stats().delayed, mail.stats().dead) == (1, 1)


def test_drain_awaits_a_late_retry_but_no_other_message(rabbitmq_queues, concord, monkeypatch):
    def handle(message):
        raise Postpone(600) if message.body == "postponed" else KeyError

    redeliver_late(monkeypatch)
    mail = queue("mail", using=rabbitmq_queues, max_attempts=2)
    mail.publish_many(["held", "postponed", "bad"])
    (held,) = mail.reserve(wait=DEADLINE_S)

    deliveries = concord.drain(mail, handle, raise_errors=False)

    assert [each.body for each in deliveries] == ["postponed", "bad", "bad"]
    held.ack()


def test_drain_reports_a_message_that_does_not_return(rabbitmq_queues, concord, monkeypatch):
    redeliver_late(monkeypatch, seconds=600)
    monkeypatch.setattr("coordination.testing.late_deliveries.TIMEOUT_S", 0)
    mail = queue("mail", using=rabbitmq_queues)
    mail.publish("bad")

    with pytest.raises(AssertionError, match="has not delivered"):
        concord.drain(mail, fail, raise_errors=False)


@pytest.mark.parametrize("using", ["redis", "database"])
def test_lock_that_waits_for_the_tests_transaction_is_not_reported_as_lost(using, caplog):
    with as_test_case(*ALIASES), sandbox():
        with transaction.atomic(), lock("invoices", using=using) as grant:
            pass
        assert not grant.released

    assert grant.released
    assert "Could not release" not in caplog.text
