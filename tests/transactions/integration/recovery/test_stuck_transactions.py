"""What operators see about stuck transactions, from the rows and from the databases."""

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial

import pytest

from coordination.base.observer.records import Violation
from coordination.exceptions import InvalidArgument
from coordination.health.api import read_health
from coordination.health.doctor import health_messages
from coordination.health.doctor import transactions as probe
from coordination.transactions import operations, task_handlers
from coordination.transactions.diagnostics import stuck_transactions
from coordination.transactions.execution import action_runner, worker
from coordination.transactions.recovery import orphans
from coordination.transactions.stores.backends import store
from coordination.transactions.stores.tables import Branch, Transaction
from tests.support.databases import WITH_LEDGERS
from tests.support.observing.observing import move
from tests.support.threads import disconnected
from tests.support.transactions import ledger
from tests.support.transactions.recovery import begun
from tests.support.transactions.retention import age, judge
from tests.support.waiting import until

pytestmark = WITH_LEDGERS

LONG_AGO = """
UPDATE concord_transaction SET created_at = created_at - interval '90 seconds',
    deadline_at = deadline_at - interval '90 seconds',
    decided_at = decided_at - interval '90 seconds'"""


def left_prepared() -> str:
    """Return a transaction that was decided 90 seconds ago and is still prepared in both
    databases.
    """
    gid = begun()
    for seq in (1, 2):
        (work,) = store().claim(gid, [seq])
        action_runner.record_votes(gid, action_runner.prepare_branch(work), quorum=None)
    ledger.execute("default", LONG_AGO)
    return gid


@contextmanager
def somebody_waits() -> Iterator[None]:
    """Run a session that waits for a prepared branch's row until the branch finishes."""
    done = threading.Event()

    def change() -> None:
        ledger.execute("bank_a", "UPDATE ledger SET amount = amount + 1 /* waits */")
        done.set()

    thread = threading.Thread(target=disconnected, args=(change,))
    waiting = "SELECT count(*) FROM pg_locks JOIN pg_stat_activity USING (pid)"
    waiting += " WHERE NOT granted AND datname = current_database()"
    ((before,),) = ledger.execute("bank_a", waiting)
    thread.start()
    until(lambda: ledger.execute("bank_a", waiting)[0][0] > before)
    yield
    for gid in ledger.prepared("bank_a"):
        ledger.execute("bank_a", f"COMMIT PREPARED '{gid}'")
    assert done.wait(20)
    thread.join(20)


def test_stuck_transaction_lists_the_sessions_it_blocks() -> None:
    gid = left_prepared()
    with somebody_waits():
        (found,) = stuck_transactions.stuck()

    assert found.gid == gid
    assert found.next == "test.a.add on bank_a and test.b.add on bank_b to be committed"
    one, other = found.radius
    assert (one.branch_gid, one.using, one.tables) == (f"cc:{gid}:1", "bank_a", ("ledger",))
    assert [("/* waits */" in each.query, each.waited_s < 120) for each in one.sessions] == [
        (True, True)
    ]
    assert (one.locks > 0, one.transactions >= 0, other.sessions) == (True, True, ())


def test_sessions_that_queue_behind_a_waiter_are_counted() -> None:
    left_prepared()
    with somebody_waits(), somebody_waits(), somebody_waits():
        (found,) = stuck_transactions.stuck()

    assert [len(branch.sessions) for branch in found.radius] == [3, 0]


def test_unreachable_database_leaves_the_rest_of_the_explanation() -> None:
    from tests.support.transactions.crashes.outages import out_of_reach

    gid = left_prepared()
    with out_of_reach("bank_b"):
        worker.finish(gid, [2])
        found = stuck_transactions.explain_transaction(gid)

    assert [one.using for one in found.radius] == ["bank_a"]
    assert "cannot connect to database 'bank_b'" in found.blocks[0]


def test_healthy_transaction_is_not_stuck() -> None:
    begun()
    move()

    assert stuck_transactions.stuck() == []


def test_undecided_past_its_deadline_is_stuck() -> None:
    gid = begun()
    ledger.execute("default", LONG_AGO)

    (found,) = stuck_transactions.stuck()
    assert (found.gid, found.next) == (gid, "the abort after its deadline")


def test_status_task_reports_what_the_transaction_waits_for() -> None:
    gid = left_prepared()
    waits = task_handlers.transaction_status(gid)["waits"]

    assert (waits["stuck"], waits["who"]) == (True, "a worker of bank.finish, or a sweeper")
    assert waits["since"] >= 90
    assert [f"cc:{gid}:1 has been prepared on bank_a" in waits["holds_up"][0]] == [True]
    worker.finish(gid, [1, 2])
    assert task_handlers.transaction_status(gid)["waits"] is None


def test_explaining_an_unknown_transaction_is_rejected() -> None:
    for gid in ("nonsense", "bank-00000000-0000000000000000"):
        with pytest.raises(InvalidArgument, match="is unknown"):
            stuck_transactions.explain_transaction(gid)


def health_warnings(check_id: str) -> list:
    found = health_messages.messages(read_health(fresh=True))
    return [message for message in found if message.id == check_id]


def test_doctor_reports_stuck_transactions_with_the_cause() -> None:
    gid = left_prepared()
    (message,) = health_warnings("concord.W140")

    assert f"The transaction {gid} is stuck. Waiting for 9" in message.msg
    assert f"cc:{gid}:2 has been prepared on bank_b" in message.msg


def test_doctor_reports_an_orphaned_branch_and_what_it_blocks(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(orphans, "MIN_AGE_S", 0)
    gid = begun()
    worker.prepare(gid, [1])
    Branch.objects.filter(transaction=gid).delete()
    Transaction.objects.filter(gid=gid).delete()
    (message,) = probe.probe().messages

    assert message.id == "concord.W143"
    assert f"cc:{gid}:1 has been prepared on bank_a" in message.msg
    assert (
        f"no branch has finished. Run: manage.py concord resolve {gid} --orphan --abort"
        in message.hint
    )


def test_doctor_reports_a_violation_until_it_is_acknowledged() -> None:
    gid = left_prepared()
    ledger.execute("bank_a", f"ROLLBACK PREPARED 'cc:{gid}:1'")
    worker.finish(gid, [1, 2])
    judge()
    (message,) = probe.probe().messages

    assert message.id == "concord.W144"
    assert f"{gid} is not atomic: test.a.add on bank_a ended as heuristic_rollback" in message.msg
    operations.acknowledge(gid, actor="ada", reason="put right by hand")
    assert probe.probe().messages == ()


def test_doctor_reports_a_uniform_heuristic_outcome() -> None:
    """This models a failover that lost the decision to commit."""
    gid = begun()
    for work in store().claim(gid, [1, 2]):
        action_runner.prepare_branch(work)
        ledger.execute(work.using, f"COMMIT PREPARED '{work.branch_gid}'")
    operations.resolve(gid, outcome="aborted", actor="ada", reason="its deadline passed")
    worker.finish(gid, [1, 2])
    judge()
    (message,) = probe.probe().messages

    assert message.id == "concord.W144"
    assert f"{gid} was committed on every branch" in message.msg


def test_doctor_counts_the_violations_it_does_not_list(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(probe, "REPORTED_MAX", 1)
    for gid in ("one", "two", "three"):
        Violation.objects.create(verdict="atomicity", gid=gid, kind="heuristic", sentence="torn")

    assert "2 more transactions" in probe.probe().messages[-1].msg


def test_doctor_reports_recent_deadline_aborts() -> None:
    """Without workers nothing is stuck, because every transaction aborts at its deadline."""
    for _ in range(3):
        assert health_warnings("concord.W142") == []
        gid = begun()
        ledger.execute("default", "UPDATE concord_transaction SET deadline_at = created_at")
        action_runner.advance(gid)
    (message,) = health_warnings("concord.W142")

    assert "is one consuming bank.prepare?" in message.msg
    assert "days" not in probe.probe().detail


def test_doctor_reports_why_transactions_cannot_be_pruned() -> None:
    move()
    move()
    gid = move()
    judge()
    ledger.execute("default", "UPDATE concord_transaction SET audited_at = NULL")
    Transaction.objects.filter(gid=gid).update(heuristic="mixed")
    age()
    sql = "UPDATE concord_transaction SET audited_at = ended_at WHERE gid = %s"
    ledger.execute("default", sql, gid)
    found = probe.probe()

    assert found.detail == "the oldest stored transaction began 8.0 days ago"
    assert sorted(message.msg.split(". The oldest")[0] for message in found.messages) == [
        f"{some} past the retention period but cannot be pruned (reason: {why})"
        for some, why in (
            ("1 transaction is", "unacknowledged"),
            ("2 transactions are", "unaudited"),
        )
    ]


def test_doctor_reports_an_empty_table() -> None:
    found = probe.probe()

    assert (found.answered, found.detail, found.messages) == (
        True,
        "no transactions are stored",
        (),
    )


def test_probe_reports_an_unreachable_coordinator() -> None:
    from tests.support.transactions.crashes.outages import out_of_reach

    with out_of_reach("default"):
        assert not probe.probe().answered
    assert partial(probe.probe)().answered
