"""A block that has seen another block's commit in one database sees it in all."""

import threading
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest
from django.db import OperationalError, connections
from django.db.transaction import atomic

from coordination import distributed_atomic, queue, read_fence
from coordination.transactions.block import decided_commit, visibility
from coordination.transactions.deciding import recovery
from tests.support.transactions.block.callers import (
    DECIDED,
    UNDECIDED,
    kill_at,
    paused_at,
    set_time_limit,
)
from tests.support.transactions.block.writes import (
    add,
    checkout,
    closing,
    elsewhere,
    four_ledgers,
    list_databases,
    recorded,
    unreachable,
    visible,
)
from tests.support.transactions.branch_modes import LITE
from tests.support.transactions.ledger import ALIASES, amount, execute, prepared

__all__ = ["four_ledgers"]
pytestmark = [
    pytest.mark.django_db(transaction=True, databases="__all__"),
    pytest.mark.cases(oldest=1),
]

BOTH = ("default", "bank_a")
BANKS = ("bank_a", "bank_b")


@pytest.fixture(autouse=True)
def _listed(four_ledgers, settings):
    list_databases(settings, *ALIASES, LITE)
    set_time_limit(settings, 60)


@atomic
def read(*aliases):
    return [amount(using) for using in aliases]


@atomic
def with_message(aliases=BOTH):
    queue("seen", using="database").publish("hello")
    add(*aliases)


def with_participant():
    # `default` commits first, because the block does not name it.
    with atomic("bank_b"), distributed_atomic("bank_b") as tx:
        add("default")
        tx.enlist("test.a.add", cents=1)


@pytest.mark.guarantee(name="commit-order")
@pytest.mark.cases(quick="all")
@pytest.mark.parametrize(
    ("work", "step", "order"),
    [
        (checkout, DECIDED, BOTH),
        (with_message, DECIDED, BOTH[::-1]),
        (with_participant, DECIDED, BOTH),
        (partial(checkout, (LITE, "bank_a")), "branch.commit.after", (LITE, "bank_a")),
    ],
    ids=["plain", "message", "participant", "sqlite"],
)
def test_second_block_cannot_miss_a_paused_commit(work, step, order, tmp_path):
    with paused_at(step, work, tmp_path):
        assert visible(*order) == [101, 100]
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(visibility.Visibility, "_wait", lambda *_: None)
            assert read(*order) == [101, 100]

        assert read(*order) == [101, 101]


@pytest.fixture
def pause_a_checkout(monkeypatch):
    """Return a function that leaves a thread's commit decided, until the test ends."""
    is_paused = threading.Event()
    may_finish = threading.Event()
    monkeypatch.setattr(
        decided_commit,
        "hit",
        lambda step: step == DECIDED and (is_paused.set() or may_finish.wait(60)),
    )

    def pause():
        thread.submit(closing, checkout)
        assert is_paused.wait(60)

    with ThreadPoolExecutor(1) as thread:
        yield pause
        may_finish.set()


@pytest.mark.guarantee(name="commit-order")
def test_block_waits_again_when_it_returns_to_a_database(pause_a_checkout):
    with atomic():
        amount("bank_a")
        pause_a_checkout()

        assert read("bank_a", "default", "bank_a") == [100, 101, 101]


def test_fetching_from_a_cursor_counts_as_a_turn(pause_a_checkout):
    with atomic(), connections["default"].chunked_cursor() as rows:
        rows.execute("SELECT amount FROM ledger FOR UPDATE")
        amount("bank_a")
        pause_a_checkout()
        seen = [*rows.fetchone(), amount("bank_a")]

    assert seen == [101, 101]


def test_advisory_lock_in_a_database_that_is_not_written_guards_after_a_crash(tmp_path):
    @atomic
    def guarded(work):
        execute("default", "SELECT pg_advisory_xact_lock(7)")
        return work()

    kill_at(DECIDED, partial(guarded, partial(add, *BANKS)), tmp_path)

    assert guarded(partial(amount, "bank_b")) == 101


def test_undecided_commit_stops_no_block_and_is_not_aborted(tmp_path):
    with paused_at(UNDECIDED, checkout, tmp_path):
        assert read(*BOTH) == [100, 100]
        assert recovery.recover_database("bank_a", min_age_s=0) == 0

    assert visible(*BOTH) == [101, 101]


def test_commit_whose_decider_is_down_stops_no_unrelated_block(tmp_path):
    kill_at(DECIDED, checkout, tmp_path)

    with unreachable("default"):
        assert read("bank_b", "bank_a") == [100, 100]


def test_second_copy_of_an_applied_branch_is_not_committed():
    checkout()
    name = f"cc:{recorded().get().gid}:2"
    for sql in ("BEGIN", "UPDATE ledger SET amount = 5", f"PREPARE TRANSACTION '{name}'"):
        execute("bank_a", sql)

    assert (read(*BOTH), prepared("bank_a")) == ([101, 101], [name])


def test_block_fails_if_it_cannot_see_the_rest_of_a_commit(tmp_path, settings):
    set_time_limit(settings, 3)
    # `default` has the message, so it cannot commit before `bank_b`.
    kill_at(DECIDED, partial(with_message, ALIASES), tmp_path)

    with unreachable("bank_b"), pytest.raises(OperationalError, match="'bank_b' is unreachable"):
        read("bank_a", "default")


@pytest.mark.parametrize("block", [atomic, partial(distributed_atomic, *BOTH, deadline=60)])
def test_wait_neither_fixes_the_snapshot_nor_prevents_set_transaction(block):
    with block():
        for setting in ("LOCAL work_mem = 5000", "TRANSACTION ISOLATION LEVEL REPEATABLE READ"):
            amount("default")
            execute("bank_a", f"/* comment */ SET {setting}")
        elsewhere(partial(add, "bank_a"))
        assert amount("bank_a") == 101
        elsewhere(partial(add, "bank_a"))
        assert read(*BOTH) == [100, 101]


def test_read_fence_applies_a_decided_commit(tmp_path):
    kill_at(DECIDED, checkout, tmp_path)

    read_fence("bank_a")

    assert visible(*BOTH) == [101, 101]


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("order", [BOTH, BOTH[::-1]])
@pytest.mark.parametrize(
    "guard", ["SELECT FROM ledger FOR UPDATE", "SELECT pg_advisory_xact_lock(7)"]
)
def test_a_thousand_guarded_blocks_lose_no_update(guard, order):
    guarded, other = order

    def increment_often():
        for _ in range(125):
            with atomic():
                execute(guarded, guard)
                execute(other, "UPDATE ledger SET amount = %s", amount(other) + 1)
                add(guarded)

    with ThreadPoolExecutor(8) as threads:
        list(threads.map(closing, [increment_often] * 8))

    assert visible(*BOTH) == [1100, 1100]
