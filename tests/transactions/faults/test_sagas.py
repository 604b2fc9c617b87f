"""Under kill -9, lost replies, late messages and restarts, a saga completes or is compensated."""

import random
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

import pytest
from django.db import connections

from config.servers import Servers
from coordination import distributed_transaction
from coordination.transactions.api import DistributedTransaction
from coordination.transactions.branches import idempotency_barrier
from coordination.transactions.recovery import sweeper
from tests.support.databases import ALIASES
from tests.support.transactions import broker, saga_steps
from tests.support.transactions.crashes.step_faults import Restart, behind_a_proxy, killed
from tests.support.transactions.ledger import execute
from tests.support.transactions.saga_runs import (
    DUE,
    EXPIRED,
    TASKS,
    assert_all_or_nothing,
    by_workers,
    deliver,
    enlist_pivot,
    enlist_three,
    sweep_until_it_ended,
    taken,
    work_off,
)
from tests.support.transactions.saga_steps import hooks, journal

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)

ACT = ("branch.prepare.after", "branch.vote.before", "branch.vote.after")
END = ("branch.finish.after", "branch.ack.before", "branch.ack.after")
Enlist = Callable[[DistributedTransaction], None]
refused = partial(enlist_three, refuse=True)

COMMITS: list[tuple[Enlist, str, str]] = [
    *((enlist_three, "1.action", point) for point in (*ACT, "branch.prepare.before")),
    *((enlist_three, "2.action", point) for point in (*ACT, "branch.prepare.before")),
    *((enlist_three, "3.action", point) for point in ACT),
    *((enlist_pivot, "2.action", point) for point in (*ACT, "branch.finish.before")),
    (enlist_pivot, "2.action", "branch.prepare.before"),
    *((enlist_pivot, "3.action", point) for point in END),
]
"""Each case: the steps to enlist, the step that arms the failpoint, and the failpoint."""

ABORTS: list[tuple[Enlist, str, str]] = [
    *((refused, "3.action", point) for point in (*ACT[1:], "branch.finish.before")),
    *((refused, "2.compensate", point) for point in (*END, "branch.finish.before")),
    *((refused, "1.compensate", point) for point in END),
]


def case(value: object) -> str:
    return str(getattr(value, "__name__", "refused" if callable(value) else value))


@pytest.fixture(autouse=True)
def _journals(transactional_db: None) -> Iterator[None]:
    broker.clear()
    with saga_steps.journals():
        yield
    broker.clear()


def saga(enlist: Enlist) -> DistributedTransaction:
    tx = distributed_transaction("killed", protocol="saga", deadline=60)
    enlist(tx)
    return tx


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize(("enlist", "at", "point"), COMMITS, ids=case)
def test_caller_killed_at_any_step_of_a_commit_only_delays_it(
    enlist: Enlist, at: str, point: str, tmp_path: Path
) -> None:
    tx = saga(enlist)

    killed(tx.submit, tmp_path, at, point)
    row = sweep_until_it_ended(tx.gid)

    assert row.outcome == "committed"
    assert_all_or_nothing(row)


@pytest.mark.cases(ci=5)
@pytest.mark.parametrize(("enlist", "at", "point"), ABORTS, ids=case)
def test_a_caller_killed_at_any_step_of_an_abort_leaves_nothing_done(
    enlist: Enlist, at: str, point: str, tmp_path: Path
) -> None:
    tx = saga(enlist)

    killed(tx.submit, tmp_path, at, point)
    row = sweep_until_it_ended(tx.gid)

    assert row.outcome == "aborted"
    assert journal().count("compensate 1") == 1
    assert_all_or_nothing(row)


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize(("enlist", "at", "point"), COMMITS, ids=case)
def test_killed_saga_is_compensated_after_the_deadline_unless_decided(
    enlist: Enlist, at: str, point: str, tmp_path: Path
) -> None:
    tx = saga(enlist)

    killed(tx.submit, tmp_path, at, point)
    execute("default", EXPIRED)
    row = sweep_until_it_ended(tx.gid)

    if enlist is enlist_pivot:
        assert row.outcome == "committed"  # in all of these cases the pivot has acted
    assert_all_or_nothing(row)


@pytest.mark.cases(ci=3)
@pytest.mark.parametrize("at", ["1.action", "2.action", "3.action"])
@pytest.mark.parametrize("enlist", [enlist_three, enlist_pivot], ids=case)
def test_step_killed_halfway_has_no_effect(enlist: Enlist, at: str, tmp_path: Path) -> None:
    tx = saga(enlist)

    killed(tx.submit, tmp_path, at, "at once")
    assert f"action {at[0]}" not in journal()
    row = sweep_until_it_ended(tx.gid)

    assert row.outcome == "committed"
    assert_all_or_nothing(row)


@pytest.mark.parametrize("at", ["2.compensate", "1.compensate"])
def test_compensation_killed_halfway_has_no_effect(at: str, tmp_path: Path) -> None:
    tx = saga(refused)

    killed(tx.submit, tmp_path, at, "at once")
    assert f"compensate {at[0]}" not in journal()
    row = sweep_until_it_ended(tx.gid)

    assert row.outcome == "aborted"
    assert_all_or_nothing(row)


PUBLISH = ("tx.publish.before", "tx.publish.after")


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize(
    ("enlist", "at", "point"),
    [
        *((enlist_three, "2.action", point) for point in ACT),
        *((enlist_pivot, "2.action", point) for point in (*ACT, "branch.finish.before")),
        *((refused, "3.action", point) for point in (*ACT[1:], "branch.finish.before")),
        *((refused, "2.compensate", point) for point in END),
    ],
    ids=case,
)
def test_worker_killed_at_any_step_is_recovered_by_redelivery(
    enlist: Enlist, at: str, point: str, tmp_path: Path
) -> None:
    with by_workers():
        tx = saga(enlist)
        tx.submit()
        (message,) = taken()

        killed(partial(deliver, [message]), tmp_path, at, point)
        deliver([message])
        row = sweep_until_it_ended(tx.gid)

    assert_all_or_nothing(row)


@pytest.mark.parametrize("point", PUBLISH)
def test_worker_killed_while_requesting_the_next_step_loses_nothing(
    point: str, tmp_path: Path
) -> None:
    with by_workers(branches_per_message=1):
        tx = distributed_transaction("wide", protocol="saga", deadline=60)
        first = tx.enlist("test.saga.a", step="1", cents=-10)
        tx.enlist("test.saga.b", step="2", cents=4)
        tx.enlist("test.saga.home", after=[first], step="2", cents=6)
        tx.submit()
        (message,) = taken()
        killed(partial(deliver, [message]), tmp_path, "1.action", point)
        row = sweep_until_it_ended(tx.gid)

    assert row.outcome == "committed"
    assert journal() == ["action 1", "action 2", "action 2"]


@pytest.mark.cases(ci=4)
@pytest.mark.parametrize("seed", range(12))
@pytest.mark.parametrize("enlist", [enlist_three, enlist_pivot, refused], ids=case)
def test_messages_that_are_lost_late_and_repeated_in_any_order_change_nothing(
    enlist: Enlist, seed: int
) -> None:
    chance = random.Random(seed)
    bag: list[tuple[str, dict[str, object]]] = []
    with by_workers():
        tx = saga(enlist)
        tx.submit()
        for _ in range(30):
            bag += taken()
            if chance.random() < 0.02:
                execute("default", EXPIRED)
            if chance.random() < 0.4 or not bag:
                execute("default", DUE)
                sweeper.sweep_once()
            if bag and chance.random() < 0.8:
                # the message stays in the bag, so it may be delivered again or late
                deliver([chance.choice(bag)])
        row = sweep_until_it_ended(tx.gid)
        deliver([message for message in bag if message[0] in TASKS])
        work_off()

    assert_all_or_nothing(row)


@pytest.mark.cases(ci=3)
@pytest.mark.parametrize("at", ["1.action", "2.action", "3.action"])
@pytest.mark.parametrize("enlist", [enlist_three, enlist_pivot], ids=case)
def test_postgresql_restart_during_a_step_only_delays_it(
    servers: Servers, enlist: Enlist, at: str
) -> None:
    tx = saga(enlist)
    restart = hooks[at] = Restart(servers, at)

    tx.submit()
    assert restart.error is None
    row = sweep_until_it_ended(tx.gid)
    connections.close_all()  # the restart broke some of this process's connections

    assert row.outcome == "committed", row.reason
    assert_all_or_nothing(row)


@pytest.mark.parametrize("at", ["2.compensate", "1.compensate"])
def test_postgresql_restart_during_a_compensation_only_delays_it(servers: Servers, at: str) -> None:
    tx = saga(refused)
    restart = hooks[at] = Restart(servers, at)

    tx.submit()
    assert restart.error is None
    row = sweep_until_it_ended(tx.gid)
    connections.close_all()  # the restart broke some of this process's connections

    assert row.outcome == "aborted"
    assert_all_or_nothing(row)


@pytest.mark.parametrize("at", ["1.action", "1.compensate"])
def test_commit_with_a_lost_reply_is_not_repeated(at: str, monkeypatch: pytest.MonkeyPatch) -> None:
    with behind_a_proxy("bank_a") as proxy:
        before_commit = "seal_reserve" if at == "1.action" else "check_will_commit"
        kept = getattr(idempotency_barrier.BarrierRows, before_commit)

        def lose_what_follows(rows: idempotency_barrier.BarrierRows, argument) -> None:
            kept(rows, argument)
            if at in hooks:
                del hooks[at]
                proxy.lose_the_next_reply()

        hooks[at] = lambda: monkeypatch.setattr(
            idempotency_barrier.BarrierRows, before_commit, lose_what_follows
        )
        tx = saga(refused)
        tx.submit()
        assert proxy.lost.is_set()
        row = sweep_until_it_ended(tx.gid)

    assert_all_or_nothing(row)
    assert journal().count("action 1") == 1


@pytest.mark.cases(ci=3)
@pytest.mark.parametrize(
    ("enlist", "at"),
    [
        (enlist_three, "1.action"),
        (enlist_three, "3.action"),
        *((refused, at) for at in ("1.action", "3.action", "2.compensate", "1.compensate")),
    ],
    ids=case,
)
def test_record_with_a_lost_reply_is_not_repeated(enlist: Enlist, at: str) -> None:
    """The coordinator's first reply after the step, to a vote or a result, is lost."""
    with behind_a_proxy("default") as proxy:
        hooks[at] = lambda: hooks.pop(at) and proxy.lose_the_next_reply()
        tx = saga(enlist)
        tx.submit()
        assert proxy.lost.wait(20)  # the caller does not wait for the reply to the last result
        row = sweep_until_it_ended(tx.gid)

    assert row.outcome == ("committed" if enlist is enlist_three else "aborted")
    assert_all_or_nothing(row)
