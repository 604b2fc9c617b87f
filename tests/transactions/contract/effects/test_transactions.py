"""`tx.publish` and `tx.add` through the public API."""

import secrets
from collections.abc import Callable, Sequence

import pytest

from coordination import counter, distributed_transaction, participant, queue
from coordination.exceptions import InvalidArgument, TransactionAborted
from coordination.transactions.participants.context import Context
from coordination.transactions.stores.tables import Branch, Transaction
from tests.support.databases import ALIASES
from tests.support.queues.postgresql_waiters import add_waiters, waiters
from tests.support.threads import at_once
from tests.support.transactions import ledger
from tests.support.transactions.effects import Effect, Published
from tests.support.waiting import until

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)


@participant("test.effects.refuse", using="bank_a")
def refuse(ctx: Context) -> None:
    ctx.vote_no("asked to refuse")


@participant("test.effects.work", using="bank_a")
def work(ctx: Context, cents: int) -> None:
    ledger.execute("bank_a", "UPDATE ledger SET amount = amount + %s", cents)


def test_effects_are_visible_after_the_block(effect: Effect) -> None:
    with distributed_transaction("sale") as tx:
        effect.enlist(tx)
        effect.enlist(tx)
        before = effect.seen()

    assert tx.result(until="applied") == "committed"
    assert (before, effect.seen()) == (0, 2)


def test_an_exception_in_the_block_sends_nothing(effect: Effect) -> None:
    with pytest.raises(RuntimeError), distributed_transaction("sale") as tx:
        effect.enlist(tx)
        raise RuntimeError("it broke")

    assert effect.seen() == 0


@pytest.mark.cases(quick="all")
def test_no_vote_discards_the_effects(effect: Effect) -> None:
    with (
        pytest.raises(TransactionAborted, match="asked to refuse"),
        distributed_transaction("sale") as tx,
    ):
        effect.enlist(tx)
        tx.enlist("test.effects.refuse")

    assert tx.result(until="applied") == "aborted"
    assert effect.seen() == 0


def test_effects_and_database_branches_are_atomic(bounded: Effect) -> None:
    bounded.room = 2
    with ledger.ledgers():
        for allowed in (True, True, False):
            tx = distributed_transaction("sale", deadline=30)
            tx.enlist("test.effects.work", cents=1)
            tx.add("aa:all", using="redis")
            tx.publish("aa.all", {}, using="redis")
            bounded.enlist(tx)
            tx.submit()
            assert tx.result(until="applied") == ("committed" if allowed else "aborted")
        ((amount,),) = ledger.execute("bank_a", "SELECT amount FROM ledger WHERE id = 1")
    seen = (bounded.seen(), counter("aa:all").get(), queue("aa.all", using="redis").stats().held)
    counter("aa:all").reset()
    queue("aa.all", using="redis").purge(actor="a test", reason="for the next one")

    assert seen == (2, 2, 2)
    assert amount == 100 + 2


def test_only_one_of_two_transactions_passes_a_bound(bounded: Effect) -> None:
    def one() -> str:
        tx = distributed_transaction("at-a-bound", deadline=30)
        bounded.enlist(tx)
        tx.submit()
        return tx.result(until="applied")

    outcomes = at_once(one, one)

    assert sorted(outcomes) == ["aborted", "committed"]
    assert bounded.seen() == 1


def test_opposite_counter_order_does_not_deadlock(
    postgresql_queues: str, transactional_db: None
) -> None:
    names = [f"test:{secrets.token_hex(4)}:{letter}" for letter in "abc"]

    def adding(order: Sequence[str]) -> Callable[[], list[str]]:
        def work() -> list[str]:
            outcomes = []
            for _ in range(6):
                tx = distributed_transaction("order", deadline=30)
                for name in order:
                    tx.add(name, using=postgresql_queues)
                tx.submit()
                outcomes.append(tx.result(until="applied"))
            return outcomes

        return work

    outcomes = at_once(adding(names), adding(names[::-1]))

    assert outcomes == [["committed"] * 6] * 2
    assert [counter(name, using=postgresql_queues).get() for name in names] == [12] * 3


def test_repeated_key_applies_the_effects_once(effect: Effect) -> None:
    for _ in range(2):
        tx = distributed_transaction("sale", key=effect.name)
        effect.enlist(tx)
        tx.submit()
        assert tx.result(until="applied") == "committed"

    assert effect.seen() == 1


def test_a_cancelled_transaction_leaves_nothing(effect: Effect) -> None:
    tx = distributed_transaction("sale")
    effect.enlist(tx)
    tx.cancel()

    with pytest.raises(InvalidArgument):
        tx.submit()
    assert effect.seen() == 0


def test_one_branch_per_queue_and_counter_sorted_by_name(
    transactional_db: None,
) -> None:
    tx = distributed_transaction("sale")
    ids = [tx.publish("zz", {"n": number}, using="redis") for number in range(3)]
    for name in ("bb", "aa", "bb"):
        tx.add(name, 2, using="database")
    tx.submit()

    assert tx.result(until="applied") == "committed"
    told = Branch.objects.filter(transaction=tx.gid).order_by("seq")
    assert [each.participant for each in told] == [
        "concord.counter.add:aa@database",
        "concord.counter.add:bb@database",
        "concord.queue.publish:zz@redis",
    ]
    assert [counter(name, using="database").get() for name in ("aa", "bb")] == [2, 4]
    taken = queue("zz", using="redis").reserve(10)
    assert [(each.id, each.body) for each in taken] == [
        (id_, {"n": number}) for number, id_ in enumerate(ids)
    ]
    queue("zz", using="redis").ack(taken)


@pytest.mark.parametrize("last", [True, False])
def test_commit_wakes_a_postgresql_consumer(
    postgresql_queues: str, transactional_db: None, last: bool
) -> None:
    published = Published(using=postgresql_queues)
    published.seen()
    add_waiters(published.queue, 1)
    assert waiters() == 1

    tx = distributed_transaction("sale")
    published.enlist(tx)
    if not last:
        tx.publish("zz.behind", 1, using=postgresql_queues)
    tx.submit()

    until(lambda: waiters() == 0)
    assert published.seen() == 1


def test_queue_and_counter_participants_can_be_enlisted_by_name(effect: Effect) -> None:
    from coordination.transactions import task_handlers

    part = effect.part()
    args = (
        {"counter": effect.name, "using": effect.using}
        if "counter" in part.participant
        else {"queue": effect.name, "using": effect.using, "messages": [{"body": "hello"}]}
    )
    branch = {"participant": part.participant.partition(":")[0], "args": args}
    answer = task_handlers.begin_transaction("by-name", [branch], op_id=effect.name)

    assert Transaction.objects.get(gid=answer["gid"]).outcome == "committed"
    assert effect.seen() == 1
