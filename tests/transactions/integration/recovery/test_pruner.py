"""Old transactions are pruned, and later messages for them do nothing."""

import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import pytest
from django.conf import settings as django_settings
from django.core.management import CommandError, call_command
from django.db import connections
from django.test import override_settings

from config.servers.ports import free_port
from coordination import distributed_transaction
from coordination.base.observer.operations import acknowledge
from coordination.base.observer.records import Verdict, Violation
from coordination.exceptions import InvalidArgument, OutcomeUnknown
from coordination.transactions import task_handlers, tasks
from coordination.transactions.execution import worker
from coordination.transactions.recovery import orphans, retention_loop, sweeper
from coordination.transactions.recovery.pruner import RetainReason, TransactionPruner
from coordination.transactions.stores.tables import Transaction, Witness
from tests.support.databases import ALIASES
from tests.support.locks.skewed_clock import manage
from tests.support.observing.observing import hold, move
from tests.support.threads import at_once, disconnected
from tests.support.transactions import broker, ledger
from tests.support.transactions.retention import (
    FORMS,
    Parts,
    _nothing_seen,
    age,
    done,
    everywhere,
    fates,
    forget,
    judge,
    remembered,
)
from tests.support.waiting import until

__all__ = ["_nothing_seen"]

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)

NO: dict[str, Parts] = {
    "xa": [("test.a.add", {"cents": 1}), ("test.b.add", {"cents": -500})],
    "tcc": [("test.b.hold", {"cents": 5}), ("test.a.add", {"cents": -500})],
    "one phase": [("test.a.add", {"cents": -500})],
    "last": [("test.home.add", {"cents": -500}), ("test.a.add", {"cents": 1})],
}
CASES = [
    *(pytest.param(parts, "committed", id=f"{form} committed") for form, parts in FORMS.items()),
    *(pytest.param(parts, "aborted", id=f"{form} aborted") for form, parts in NO.items()),
]


def amounts() -> list[int]:
    return [ledger.amount(using) for using in ALIASES]


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize(("parts", "outcome"), CASES)
def test_old_transaction_is_pruned_with_its_witnesses(parts: Parts, outcome: str) -> None:
    gid = done(parts)
    assert Transaction.objects.get(gid=gid).outcome == outcome
    judge()
    age()
    forget()

    assert (remembered(), everywhere()) == (0, 0)


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize(("parts", "outcome"), CASES)
def test_message_for_a_pruned_transaction_does_nothing(parts: Parts, outcome: str) -> None:
    gid, seqs = done(parts), [*range(1, len(parts) + 1)]
    judge()
    age()
    before = amounts()
    forget()

    words = [task(gid, [seq]) for task in (worker.prepare, worker.finish) for seq in seqs]
    words.append(worker.prepare(gid, seqs))

    assert set(words) == {"unknown"}
    assert (amounts(), everywhere(), remembered()) == (before, 0, 0)
    assert [ledger.prepared(using) for using in ALIASES] == [[], [], []]
    assert (orphans.sweep(min_age_s=0), sweeper.sweep_once()) == (0, 0)
    judge()
    assert Violation.objects.count() == 0


def test_pruned_transaction_is_never_reported_as_aborted() -> None:
    with distributed_transaction("done", key="once") as tx:
        tx.enlist("test.a.add", cents=1)
    judge()
    age()
    forget()

    again = distributed_transaction("done", key="once")
    assert again.gid == tx.gid
    with pytest.raises(OutcomeUnknown):
        again.result(wait=0)
    for ask in (
        task_handlers.transaction_status,
        partial(task_handlers.cancel_transaction, reason="too late"),
    ):
        with pytest.raises(InvalidArgument, match="is unknown"):
            ask(tx.gid)


def test_recent_transaction_is_retained() -> None:
    move()
    hold(spend=-500)
    judge()
    before = (remembered(), everywhere())
    age(days=6.9)
    forget()

    assert (remembered(), everywhere()) == before


def test_retention_starts_no_earlier_than_the_deadline() -> None:
    gid = move()
    judge()
    age()
    ledger.execute("default", "UPDATE concord_transaction SET deadline_at = now()")
    forget()

    assert (fates(), Transaction.objects.get().gid) == ([RetainReason.YOUNG], gid)


def unaudited(gid: str) -> None:
    Transaction.objects.filter(gid=gid).update(audited_at=None)


def unfinished(gid: str) -> None:
    Transaction.objects.filter(gid=gid).update(ended_at=None, unfinished=1)


def heuristic(gid: str) -> None:
    Transaction.objects.filter(gid=gid).update(heuristic="mixed")


def unobserved(gid: str) -> None:
    ledger.execute("default", "UPDATE concord_event SET seq = NULL WHERE name = %s", gid)


def violated(gid: str) -> None:
    Violation.objects.create(verdict="atomicity", gid=gid, kind="heuristic", sentence="it broke")


def prepared(gid: str) -> None:
    ledger.execute("bank_a", "BEGIN")
    ledger.execute("bank_a", "INSERT INTO ledger VALUES (9, 9)")
    ledger.execute("bank_a", f"PREPARE TRANSACTION 'cc:{gid}:1'")


@pytest.mark.parametrize(
    ("hinder", "why"),
    [
        (unaudited, RetainReason.UNAUDITED),
        (unfinished, RetainReason.UNFINISHED),
        (heuristic, RetainReason.UNACKNOWLEDGED),
        (violated, RetainReason.UNACKNOWLEDGED),
        (unobserved, RetainReason.UNOBSERVED),
        (prepared, RetainReason.PREPARED),
    ],
)
def test_unsettled_transaction_is_never_pruned(
    hinder: Callable[[str], None], why: RetainReason
) -> None:
    gid = move()
    judge()
    age()
    hinder(gid)
    before = (remembered(), everywhere())
    forget()

    assert fates() == [why]
    assert (remembered(), everywhere()) == before


def test_acknowledged_transaction_can_be_pruned() -> None:
    gid = move()
    judge()
    age()
    heuristic(gid)
    violated(gid)
    acknowledge(
        [row.pk for row in Violation.objects.all()], actor="a person", reason="it was put right"
    )
    forget()

    assert (remembered(), everywhere()) == (0, 0)
    assert Violation.objects.get().acknowledged_by == "a person"


def test_key_begins_a_new_transaction_after_pruning() -> None:
    for spent in range(1, 4):
        done(FORMS["last"], key="order 7")
        done(FORMS["last"], key="order 7")
        assert amounts() == [100 + spent, 100 + spent, 100]
        judge()
        age()
        forget()


def test_pruned_key_can_be_reused_for_other_work() -> None:
    first = done(NO["xa"], key="order 8")
    judge()
    age()
    forget()
    second = done(FORMS["tcc"], key="order 8")
    judge()

    assert first == second
    assert Transaction.objects.get(gid=second).outcome == "committed"
    assert Verdict.objects.get().violations == 0


@pytest.mark.parametrize("point", ["forget.branches.after", "forget.rows.after"])
def test_next_pruner_completes_the_work_of_a_killed_one(
    point: str, process_environment: dict[str, str], tmp_path: Path
) -> None:
    move()
    hold()
    judge()
    age()
    (tmp_path / f"{point}.arm").write_text('{"action": "kill"}')
    armed = {"CONCORD_FAILPOINTS_DIR": str(tmp_path), "FAILPOINTS": "1"}
    environment = process_environment | armed
    with manage("concord", "sweep", "--once", ahead_s=0, environment=environment) as process:
        said, _ = process.communicate(timeout=60)
    assert process.returncode == -signal.SIGKILL, said
    assert messages_do_nothing()
    forget()

    assert (remembered(), everywhere()) == (0, 0)


def messages_do_nothing() -> bool:
    before = (amounts(), everywhere())
    for gid in Transaction.objects.values_list("gid", flat=True):
        worker.prepare(gid, [1, 2])
        worker.finish(gid, [1, 2])
    return (amounts(), everywhere()) == before


def test_unreachable_database_retains_its_transactions() -> None:
    both, one = move(), done(FORMS["one phase"])
    judge()
    age()
    with out_of_reach("bank_b"):
        assert dict(zip((both, one), fates(), strict=True)) == {
            both: RetainReason.UNSEEN,
            one: None,
        }
        TransactionPruner().step()
    assert list(Transaction.objects.values_list("gid", flat=True)) == [both]
    forget()

    assert (remembered(), everywhere()) == (0, 0)


@contextmanager
def out_of_reach(using: str) -> Iterator[None]:
    """Make the database alias unreachable."""
    settings = connections[using].settings_dict
    port = settings["PORT"]
    connections[using].close()
    settings["PORT"] = str(free_port())
    try:
        yield
    finally:
        connections[using].close()
        settings["PORT"] = port


def test_concurrent_pruners_do_not_conflict() -> None:
    for _ in range(30):
        move()
    judge()
    age()
    at_once(*[retention_loop.run_once] * 3)
    forget()

    assert (remembered(), everywhere()) == (0, 0)


def test_transaction_of_another_node_is_not_pruned() -> None:
    move()
    judge()
    age()
    before = (remembered(), everywhere())
    with override_settings(COORDINATION=django_settings.COORDINATION | {"NODE": "shop"}):
        forget()

    assert (remembered(), everywhere()) == before


def test_a_late_message_of_the_broker_finds_nothing_to_do() -> None:
    """The message is sent, lost, made obsolete by another process, pruned, and then redelivered."""
    tx = distributed_transaction("sent", wait=False)
    tx.enlist("bank.a.deposit", account=1, cents=1)
    tx.enlist("test.a.add", cents=1)
    tx.submit()
    (message,) = broker.messages("bank.prepare")
    tx.cancel()
    (finish,) = broker.messages("bank.finish")
    tasks.finish_branches(**finish.kwargs)
    judge()
    age()
    forget()

    assert remembered() == 0
    assert tasks.prepare_branches(**message.kwargs) == "unknown"
    assert tasks.finish_branches(**finish.kwargs) == "unknown"
    assert (amounts(), everywhere()) == ([100, 100, 100], 0)


def test_sweeper_prunes_until_it_is_stopped() -> None:
    move()
    judge()
    age()
    stop = threading.Event()
    forgets = partial(retention_loop.run, stop, round_pause_s=0.05)
    threads = [threading.Thread(target=disconnected, args=(forgets,)) for _ in range(2)]
    for thread in threads:
        thread.start()
    try:
        until(lambda: (remembered(), everywhere()) == (0, 0))
    finally:
        stop.set()
        for thread in threads:
            thread.join(20)


def test_verify_skips_transactions_that_may_be_pruned() -> None:
    gid = move()
    judge()
    age()
    Witness.objects.using("bank_a").all().delete()

    with pytest.raises(CommandError, match="within the retention"):
        call_command("concord", "verify", "--gid", gid)
