"""Circuit breakers skip, report and retry a participant whose database is unreachable."""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial

import pytest
from django.conf import settings as django_settings
from pytest_django import Settings

from coordination import distributed_transaction
from coordination.base.observer.tables import Event
from coordination.exceptions import TransactionAborted
from coordination.kernel import circuit_breaker as machine
from coordination.kernel.circuit_breaker import FAILURES_MAX
from coordination.transactions import operations
from coordination.transactions.core.types import BranchWork, Form, Mode, Outcome
from coordination.transactions.errors import InDoubt
from coordination.transactions.execution import action_runner, worker
from coordination.transactions.participants import breakers
from coordination.transactions.stores.backends import store
from coordination.transactions.stores.tables import Branch, Transaction
from tests.support.connections.own_redis import OwnRedis
from tests.support.databases import WITH_LEDGERS
from tests.support.transactions import ledger
from tests.support.transactions.crashes.outages import out_of_reach
from tests.support.transactions.recovery import begun, sweep, work_off

pytestmark = WITH_LEDGERS

WHO = {"actor": "an operator", "reason": "the network is back"}


def row(gid: str) -> Transaction:
    return Transaction.objects.get(gid=gid)


def prepared_in_both() -> str:
    """Prepare both branches, decide, and lose the finish messages."""
    gid = begun()
    for seq in (1, 2):
        (work,) = store().claim(gid, [seq])
        action_runner.record_votes(gid, action_runner.prepare_branch(work), quorum=None)
    assert row(gid).outcome == "committed"
    return gid


def fail(gid: str, times: int = FAILURES_MAX) -> None:
    for _ in range(times):
        ledger.execute("default", "UPDATE concord_branch SET next_at = NULL")
        worker.finish(gid, [2])


def test_breaker_opens_after_repeated_failures() -> None:
    gid = prepared_in_both()
    with out_of_reach("bank_b") as tried:
        fail(gid)
        before = len(tried)
        fail(gid, 20)

    assert before >= FAILURES_MAX
    assert len(tried) == before


def test_delayed_branch_records_the_reason_and_the_next_retry() -> None:
    gid = prepared_in_both()
    with out_of_reach("bank_b"):
        fail(gid, FAILURES_MAX + 1)

    told = Branch.objects.get(transaction=gid, seq=2)
    assert "test.b.add has been unavailable for 0 s (cannot connect to database" in told.last_error
    assert "it will be tried again in" in told.last_error
    assert told.next_at is not None
    delays = Event.objects.filter(name=gid, kind="branch.delayed").order_by("version")
    assert delays.last().data["retry_in_ms"] >= 500


def test_branch_finishes_once_the_database_is_back(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    now_ms = breakers._now_ms
    gid = prepared_in_both()
    with out_of_reach("bank_b"):
        fail(gid, FAILURES_MAX + 3)
    fail(gid, 1)
    assert row(gid).ended_at is None  # its backoff has not elapsed
    monkeypatch.setattr(breakers, "_now_ms", lambda: now_ms() + machine.PAUSE_CAP_MS)
    worker.finish(gid, [1, 2])

    assert row(gid).ended_at is not None
    assert (ledger.amount("bank_a"), ledger.amount("bank_b")) == (90, 110)


def test_other_participants_are_unaffected() -> None:
    gid = prepared_in_both()
    with out_of_reach("bank_b"):
        fail(gid)
        with distributed_transaction("elsewhere") as tx:
            tx.enlist("test.a.read")
            tx.enlist("test.home.add", cents=1)

    assert row(tx.gid).outcome == "committed"


def attempt() -> TransactionAborted | None:
    tx = distributed_transaction("attempt", wait=False, deadline=60)
    tx.enlist("test.a.read")
    tx.enlist("test.b.add", cents=1)
    tx.submit()
    if row(tx.gid).outcome == "aborted":
        return TransactionAborted(row(tx.gid).reason, gid=tx.gid)
    return None


def test_open_breaker_votes_no_immediately_with_the_reason() -> None:
    with out_of_reach("bank_b") as tried:
        for _ in range(FAILURES_MAX):
            refused = attempt()
            if refused is not None:
                break
        before = len(tried)
        refused = attempt()
        assert len(tried) == before

    assert refused is not None
    assert str(refused).startswith("test.b.add voted no: test.b.add has been unavail")
    assert ledger.prepared("bank_a") == []
    assert row(refused.gid).ended_at is not None


def test_possibly_prepared_branch_is_rolled_back_after_a_breaker_no() -> None:
    gid = begun()
    (work,) = store().claim(gid, [2])
    action_runner.prepare_branch(work)  # prepared, and the vote was lost
    with out_of_reach("bank_b"):
        for _ in range(FAILURES_MAX):
            with suppress(InDoubt):
                action_runner.prepare_branch(work)
        worker.prepare(gid, [1, 2])
    assert (row(gid).outcome, row(gid).ended_at) == ("aborted", None)
    breakers.clear()
    sweep()
    work_off()

    assert row(gid).ended_at is not None
    assert (ledger.prepared("bank_b"), ledger.amount("bank_b")) == ([], 100)


def test_open_breaker_does_not_vote_for_a_one_phase_branch() -> None:
    gid = begun([("test.b.add", {"cents": 1})])
    with out_of_reach("bank_b"):
        for _ in range(FAILURES_MAX + 2):
            assert worker.prepare(gid, [1]) == "later"
    assert (row(gid).outcome, Branch.objects.get(transaction=gid).vote) == (None, None)
    breakers.clear()
    sweep()
    work_off()

    assert (row(gid).outcome, ledger.amount("bank_b")) == ("committed", 101)


def test_retry_all_now_resets_the_breakers_of_every_process(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    gids = [prepared_in_both(), begun([("test.home.add", {"cents": 1})])]
    with out_of_reach("bank_b"):
        fail(gids[0], FAILURES_MAX + 1)
    # Model another process, whose breakers this one cannot clear directly.
    monkeypatch.setattr(breakers, "clear", lambda: None)
    monkeypatch.setattr(breakers, "RESET_POLL_MS", 0)
    breakers._process_breakers._next_reset_poll_ms = 0

    assert operations.retry_all_now(**WHO) == len(gids)
    work_off()

    assert all(row(gid).ended_at is not None for gid in gids)
    resolved = Event.objects.filter(kind="transaction.resolved", name__in=gids)
    assert [each.data["action"] for each in resolved] == ["retry"] * len(gids)


def test_unreachable_store_opens_one_breaker_for_all_its_objects(
    own_redis: OwnRedis, settings: Settings
) -> None:
    stores = django_settings.COORDINATION["STORES"] | {
        "away": {"BACKEND": "redis", "LOCATION": own_redis.url}
    }
    settings.COORDINATION = django_settings.COORDINATION | {"STORES": stores}
    own_redis.kill()
    for number in range(FAILURES_MAX + 1):
        with (
            pytest.raises(TransactionAborted) as refused,
            distributed_transaction("attempt") as tx,
        ):
            tx.enlist("test.a.read")
            tx.add(f"sold:{number}", 1, using="away")
    own_redis.start()

    assert "store away has been unavailable for" in str(refused.value)


def test_one_failing_counter_does_not_open_the_stores_breaker() -> None:
    some = breakers.ParticipantBreakers()
    for _ in range(3 * FAILURES_MAX):
        some.record_failure("counter a", "no answer", store="store")

    assert some.check(["counter a", "store"], using="default") is not None
    assert some.check(["counter b", "store"], using="default") is None


def an_end(participant: str, error: Exception | None) -> Callable[[], None]:
    def attempted() -> None:
        work = BranchWork(
            gid="bank-00000000-0000000000000000",
            seq=1,
            participant=participant,
            using="bank_a",
            mode=Mode.XA,
            form=Form.PREPARE,
            outcome=Outcome.COMMITTED,
        )
        assert breakers.check(work) is None
        with breakers.track(work):
            if error is not None:
                raise error

    return attempted


def test_any_response_between_failures_keeps_the_breaker_closed() -> None:
    failing = an_end("test.flaky", InDoubt("no answer"))
    for _ in range(3 * FAILURES_MAX):
        for _ in range(FAILURES_MAX - 1):
            with pytest.raises(InDoubt):
                failing()
        an_end("test.flaky", None)()


def test_oldest_failures_are_evicted() -> None:
    some = breakers.ParticipantBreakers()
    for number in range(2 * breakers.TRACKED_MAX):
        some.record_failure("test.flaky", "no answer")
        some.record_failure(f"concord.counter.add:{number}@redis", "no answer")
    assert len(some._failing) == breakers.TRACKED_MAX
    assert some.check(["test.flaky"], using="default") is not None


def test_last_agent_that_responds_closes_its_breaker() -> None:
    name = "test.home.add"
    for _ in range(FAILURES_MAX):
        breakers._process_breakers.record_failure(name, "no answer")
    breaker, why = breakers._process_breakers._failing[name]
    breakers._process_breakers._failing[name] = (replace(breaker, until_ms=0), why)

    with distributed_transaction("last") as tx:
        tx.enlist("test.a.add", cents=1)
        tx.enlist(name, cents=1)

    assert Branch.objects.get(transaction=tx.gid, seq=2).form == "last"
    assert breakers._process_breakers._failing == {}


def test_rejected_batch_of_branches_marks_no_breaker_as_probing() -> None:
    works = [partial(BranchWork, gid="g", seq=1, using="x", mode=Mode.XA, form=Form.PREPARE)]
    one, two = works[0](participant="test.one"), works[0](participant="test.two")
    for work in (one, two):
        for _ in range(FAILURES_MAX):
            breakers._process_breakers.record_failure(work.participant, "no answer")
    before = dict(breakers._process_breakers._failing)

    assert breakers.check(one, two) is not None
    assert breakers._process_breakers._failing == before
