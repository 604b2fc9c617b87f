"""The sweeper recovers from lost messages, votes and callers, and from bodies that never return."""

import threading
from functools import partial
from pathlib import Path

import pytest

from coordination import distributed_transaction, failpoints, participant
from coordination.base.observer.tables import Event
from coordination.transactions import tasks
from coordination.transactions.core.types import Outcome
from coordination.transactions.execution import action_runner, branch_group, worker
from coordination.transactions.messaging import backpressure, branch_requests
from coordination.transactions.recovery import sweeper
from coordination.transactions.stores.backends import store
from coordination.transactions.stores.tables import Branch
from tests.support.databases import ALIASES
from tests.support.threads import at_once, disconnected
from tests.support.transactions import broker, ledger
from tests.support.transactions.recovery import MOVE, PAST, begun, row, sweep, work_off
from tests.support.waiting import until

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)

EXPIRED = f"""
{PAST}, deadline_at = now() - interval '1 second', created_at = now() - interval '61 seconds'"""

inside, go = threading.Event(), threading.Event()
runs: list[str] = []


@participant("test.sweep.slow", using="bank_a")
def slow(ctx: object) -> None:
    runs.append("slow")
    ledger.execute("bank_a", "UPDATE ledger SET amount = amount + 1")
    inside.set()
    assert go.wait(20)


@pytest.fixture(autouse=True)
def _none_runs(ledgers: None) -> None:
    inside.clear()
    go.clear()
    runs.clear()


@pytest.mark.guarantee(name="atomic-commit")
def test_a_caller_that_died_after_begin_loses_nothing() -> None:
    gid = begun()
    assert sweep() == 1
    work_off()

    stored = row(gid)
    assert (stored.outcome, stored.ended_at is not None) == ("committed", True)
    assert (ledger.amount("bank_a"), ledger.amount("bank_b")) == (90, 110)


def test_long_worker_queue_gets_no_resends(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(backpressure, "CACHE_S", 0)
    monkeypatch.setattr(branch_requests, "worker_backlog", backpressure.WorkerBacklog())
    gid = begun()
    asked = Event.objects.filter(name=gid, kind="branch.sent")
    with broker.queues() as client:
        client.lpush("bank.prepare", *["another's message"] * (backpressure.WAITING_MAX + 1))
        assert sweep() == 1
        assert client.llen("bank.prepare") == backpressure.WAITING_MAX + 1
        assert not asked.exists()

        client.delete("bank.prepare")
        assert sweep() == 1
    assert len(broker.messages("bank.prepare")) == 1
    assert asked.count() == 2


@pytest.mark.guarantee(name="atomic-commit")
@pytest.mark.parametrize(
    ("parts", "amounts"),
    [
        ([("test.home.add", {"cents": 1}), ("test.a.add", {"cents": 2})], [101, 102, 100]),
        ([("test.home.add", {"cents": 1})], [101, 100, 100]),
        ([("test.a.add", {"cents": 2})], [100, 102, 100]),
        ([("test.b.hold", {"cents": 5})], [100, 100, 95]),
        ([("test.b.hold", {"cents": 5}), ("test.a.add", {"cents": 2})], [100, 102, 95]),
        ([("test.a.read", {}), ("test.b.add", {"cents": 3})], [100, 100, 103]),
    ],
    ids=["last", "last alone", "one phase", "tcc alone", "tcc and xa", "read only"],
)
def test_every_form_is_recovered(
    parts: list[tuple[str, dict[str, int]]], amounts: list[int]
) -> None:
    gid = begun(parts)
    for _ in range(3):
        sweep()
        work_off()

    assert (row(gid).outcome, row(gid).ended_at is not None) == ("committed", True)
    assert [ledger.amount(using) for using in ALIASES] == amounts


@pytest.mark.guarantee(name="atomic-commit")
def test_lost_messages_are_resent_and_recorded() -> None:
    gid = begun()
    for _ in range(3):
        sweep()

    sent = [message.kwargs for message in broker.messages("bank.prepare")]
    assert sent == [{"gid": gid, "seqs": [1, 2]}] * 3
    assert Event.objects.filter(name=gid, kind="branch.sent").count() == 6

    work_off()
    assert (ledger.amount("bank_a"), ledger.amount("bank_b")) == (90, 110)


def test_a_prepared_branch_whose_vote_was_lost_votes_without_running_again() -> None:
    gid = begun()
    (work,) = store().claim(gid, [1])
    assert work is not None
    action_runner.prepare_branch(work)  # the worker was killed before it could vote
    assert ledger.prepared("bank_a") == [f"cc:{gid}:1"]

    sweep()
    work_off()

    assert row(gid).outcome == "committed"
    assert ledger.amount("bank_a") == 90


@pytest.mark.guarantee(name="atomic-commit")
def test_votes_missing_at_the_deadline_abort_it_with_the_reason() -> None:
    gid = begun()
    worker.prepare(gid, [1])
    ledger.execute("default", EXPIRED)

    sweeper.sweep_once()
    work_off()

    stored = row(gid)
    assert (stored.outcome, stored.ended_at is not None) == ("aborted", True)
    assert stored.reason == (
        "deadline 60 s passed before test.b.add voted; no worker had received its request: "
        "is one consuming bank.prepare?"
    )
    assert ledger.prepared("bank_a") == []
    assert (ledger.amount("bank_a"), ledger.amount("bank_b")) == (100, 100)


def test_a_prepare_after_the_abort_does_nothing() -> None:
    gid = begun()
    ledger.execute("default", EXPIRED)
    sweeper.sweep_once()
    work_off()

    worker.prepare(gid, [1])

    assert row(gid).ended_at is not None
    assert ledger.amount("bank_a") == 100


def test_single_branch_past_its_deadline_is_decided_in_its_database() -> None:
    gid = begun([("test.a.add", {"cents": 1})])
    ledger.execute("default", EXPIRED)

    sweeper.sweep_once()
    assert (row(gid).outcome, row(gid).ended_at is not None) == ("aborted", True)

    work_off()
    assert ledger.amount("bank_a") == 100


def test_sweeper_survives_an_unexpected_error(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    gid, stop = begun(), threading.Event()
    (tmp_path / "sweep.lease.after.arm").write_text('{"action": "raise"}')
    monkeypatch.setattr(failpoints, "_directory", str(tmp_path))
    sweeping = threading.Thread(target=disconnected, args=(partial(sweeper.run, stop),))
    ledger.execute("default", PAST)
    sweeping.start()
    try:
        until((tmp_path / "sweep.lease.after.fired").exists, "a sweep that fails")
        ledger.execute("default", PAST)
        until(lambda: bool(broker.messages("bank.prepare")), "the next sweep")
    finally:
        stop.set()
        sweeping.join(20)
    work_off()
    assert row(gid).outcome == "committed"


def test_transaction_of_a_newer_version_blocks_no_other() -> None:
    newer, gid = begun(), begun()
    Branch.objects.filter(transaction=newer, seq=1).update(mode="new")

    assert sweep() == 2

    assert [message.kwargs["gid"] for message in broker.messages("bank.prepare")] == [gid]


def test_worker_ignores_extra_arguments_of_a_newer_version() -> None:
    gid = begun()
    tasks.prepare_branches.apply(kwargs={"gid": gid, "seqs": [1, 2], "hint": "of the next version"})

    assert row(gid).outcome == "committed"


def test_two_sweepers_lease_different_transactions() -> None:
    gids = {begun() for _ in range(60)}
    ledger.execute("default", PAST)
    lease = partial(store().lease_due, limit=20, base_ms=60_000, cap_ms=60_000)

    taken = at_once(*[lease] * 4)
    # A sweeper that meets rows just leased by another one returns fewer.
    while more := lease():
        taken.append(more)

    assert sorted(gid for share in taken for gid in share) == sorted(gids)


def test_leased_transaction_is_not_due_again_immediately() -> None:
    begun()
    assert sweep() == 1
    assert sweeper.sweep_once() == 0


def test_undecided_transaction_is_due_at_its_deadline() -> None:
    soon, late = begun(deadline_ms=3_000), begun(deadline_ms=60_000)
    ledger.execute("default", "UPDATE concord_transaction SET attempts = 16")
    for _ in range(2):
        sweep()

    assert row(soon).next_at == row(soon).deadline_at
    assert row(late).next_at < row(late).deadline_at


def test_ended_transaction_is_never_due() -> None:
    with distributed_transaction("done") as tx:
        tx.enlist("test.a.add", cents=1)

    assert row(tx.gid).next_at is None
    assert sweep() == 0


def test_body_that_never_returns_is_abandoned_with_a_no_vote() -> None:
    gid = begun()
    for _ in range(action_runner.ATTEMPTS_MAX):
        store().claim(gid, [1])  # each time the worker was killed in the body

    worker.prepare(gid, [1])

    vote = Branch.objects.get(transaction=gid, seq=1)
    assert (vote.vote, vote.actual, row(gid).outcome) == ("no", "aborted", "aborted")
    assert "abandoned after 10 attempts" in row(gid).reason
    assert ledger.amount("bank_a") == 100


@pytest.mark.parametrize("parts", [MOVE, MOVE[:1]], ids=["prepare", "one_phase"])
def test_prepared_work_is_never_abandoned(parts: list[tuple[str, dict[str, int]]]) -> None:
    gid = begun(parts)
    (work,) = store().claim(gid, [1])
    assert work is not None
    action_runner.prepare_branch(work)
    for _ in range(action_runner.ATTEMPTS_MAX):
        store().claim(gid, [1])

    worker.prepare(gid, [1])
    sweep()
    work_off()

    assert (row(gid).outcome, row(gid).heuristic) == ("committed", "")
    assert ledger.amount("bank_a") == 90


def test_duplicate_messages_neither_rerun_nor_abandon_a_running_body() -> None:
    gid = begun([("test.sweep.slow", {}), ("test.b.add", {"cents": 1})])
    first = threading.Thread(target=disconnected, args=(partial(worker.prepare, gid, [1]),))
    first.start()
    assert inside.wait(20)

    answers = {worker.prepare(gid, [1]) for _ in range(action_runner.ATTEMPTS_MAX + 3)}
    go.set()
    first.join(20)
    worker.prepare(gid, [2])
    work_off()

    assert (answers, runs) == ({"later"}, ["slow"])
    assert (row(gid).outcome, ledger.amount("bank_a")) == ("committed", 101)


def test_a_vote_on_a_branch_that_was_finished_meanwhile_does_not_finish_another() -> None:
    gid = begun()
    worker.prepare(gid, [1])
    (work,) = store().claim(gid, [2])
    assert work is not None
    action_runner.decide(gid, Outcome.ABORTED, reason="enough")
    worker.finish(gid, [2])
    refusal = action_runner.prepare_branch(work)  # it found the tombstone
    action_runner.record_votes(gid, refusal, quorum=None)

    assert (row(gid).unfinished, row(gid).ended_at) == (1, None)
    worker.finish(gid, [1])
    assert (row(gid).unfinished, row(gid).ended_at is not None) == (0, True)
    assert ledger.prepared("bank_a") == []


def test_branch_with_an_unknown_database_blocks_no_other(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def dies(*runs: object, finish_locally: bool) -> None:
        """Kill the caller after it has decided."""

    gid = begun()
    with monkeypatch.context() as patched:
        patched.setattr(branch_group, "finish", dies)
        worker.prepare(gid, [1, 2])
    Branch.objects.filter(transaction=gid, seq=1).update(using="renamed")

    sweep()
    work_off()
    assert (ledger.amount("bank_a"), ledger.amount("bank_b")) == (100, 110)

    Branch.objects.filter(transaction=gid, seq=1).update(using="bank_a")
    sweep()
    work_off()
    assert (row(gid).ended_at is not None, ledger.amount("bank_a")) == (True, 90)
