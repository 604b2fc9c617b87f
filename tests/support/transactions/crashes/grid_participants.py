"""The participants of the crash grid for each branch mode, and their accounts.

Each transaction moves ten from its own account in `bank_a` to another database, so the balances of
an account always sum to zero.
"""

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import chain
from typing import Any

from coordination import TCC, Saga, counter, distributed_transaction, participant, queue
from coordination.counters import api as counters
from coordination.queues.api import Queue
from coordination.transactions.api import DistributedTransaction
from coordination.transactions.participants.context import Context
from tests.support.http.example_service import ExampleServiceProcess
from tests.support.transactions.ledger import ALIASES, execute, ledgers, move
from tests.support.transactions.payments.participants import Order
from tests.support.transactions.payments.provider import Provider

CENTS = 10
MAILS = "grid:mails"
ACCOUNTS_MOST = 10_000
ACCOUNTS = """
WITH RECURSIVE number (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM number WHERE n < ?)
INSERT INTO account (name, cents) SELECT n, 0 FROM number"""
"""The service must know its accounts in advance; the ledgers need not."""

MODES: dict[str, tuple[str, dict[str, Any]] | None] = {
    "xa": ("grid.b.move", {}),
    "refused": ("grid.b.move", {"refuse": True}),
    "tcc": ("grid.b.hold", {}),
    "saga": ("grid.b.pay", {}),
    "last": ("grid.b.last", {}),
    "last agent": ("grid.home.move", {}),
    "http": ("far.add", {}),
    "outbox": ("grid.b.move", {}),
    "outbox refused": ("grid.b.move", {"refuse": True}),
    "result": ("grid.b.credit", {}),
    "result refused": ("grid.b.credit", {}),
    "counter hold": ("grid.b.move", {}),
    "counter hold refused": ("grid.b.last", {"refuse": True}),
    "queue hold": ("grid.b.move", {}),
    "queue hold refused": ("grid.b.last", {"refuse": True}),
    "external saga": ("payments.charge", {}),
    "external saga refused": ("payments.charge", {}),
    "external tcc": ("payments.authorization", {}),
    "external tcc refused": ("payments.authorization", {}),
    "external pivot": ("payments.final_charge", {}),
    "one phase": None,
    "nested": None,
}
"""Maps each mode to the receiving participant, or None if one participant does both sides."""
FINAL = ("grid.b.last", "payments.final_charge")
"""The participants that cannot be undone."""
REFUSED = "refused"
"""The suffix of the modes that must abort."""


@participant("grid.a.move", using="bank_a")
def move_a(ctx: Context, account: int, cents: int) -> None:
    move("bank_a", account, cents)


@participant("grid.b.move", using="bank_b")
def move_b(ctx: Context, account: int, cents: int, refuse: bool = False) -> None:
    move("bank_b", account, cents)
    if refuse:
        ctx.vote_no("asked to refuse")


@participant("grid.b.last", using="bank_b", mode="last")
def move_last(ctx: Context, account: int, cents: int, refuse: bool = False) -> None:
    move_b(ctx, account, cents, refuse)


@participant("grid.home.move", using="default")
def move_home(ctx: Context, account: int, cents: int) -> None:
    move("default", account, cents)


@participant("grid.a.swap", using="bank_a")
def swap(ctx: Context, account: int) -> None:
    """Move within one database; the reserved amount uses the negated account number."""
    move("bank_a", account, -CENTS)
    move("bank_a", -account, CENTS)


@participant("grid.a.order", using="bank_a")
def order(ctx: Context, account: int) -> None:
    """Begin a nested transaction in the body."""
    move("bank_a", account, -CENTS)
    with distributed_transaction("part") as tx:
        tx.enlist("grid.b.move", account=account, cents=CENTS)


class Hold(TCC):
    name = "grid.b.hold"
    using = "bank_b"
    external = False

    def reserve(self, ctx: Context, account: int, cents: int) -> None:
        move(self.using, -account, cents)

    def confirm(self, ctx: Context, account: int, cents: int) -> None:
        move(self.using, -account, -cents)
        move(self.using, account, cents)

    def cancel(self, ctx: Context, account: int, cents: int) -> None:
        move(self.using, -account, -cents)


class Pay(Saga):
    name = "grid.b.pay"
    using = "bank_b"
    external = False

    def action(self, ctx: Context, account: int, cents: int) -> None:
        move(self.using, account, cents)

    def compensate(self, ctx: Context, account: int, cents: int) -> None:
        move(self.using, account, -cents)


@participant("grid.a.debit", using="bank_a")
def debit(ctx: Context, account: int) -> dict[str, int]:
    move("bank_a", account, -CENTS)
    return {"account": account, "cents": CENTS}


class Credit(TCC):
    """Balances the books only if every result arrives."""

    name = "grid.b.credit"
    using = "bank_b"
    external = False

    def reserve(self, ctx: Context, debit: dict[str, int]) -> dict[str, int]:
        Hold().reserve(ctx, **debit)
        return debit

    def confirm(self, ctx: Context, debit: dict[str, int]) -> None:
        Hold().confirm(ctx, **ctx.result)

    def cancel(self, ctx: Context, debit: dict[str, int]) -> None:
        Hold().cancel(ctx, **ctx.result)


def mails() -> Queue:
    return queue(MAILS, using="redis")


def own_counter(gid: str) -> counters.Counter:
    return counter(f"grid:{gid}", using="redis", maximum=1)


def own_queue(gid: str) -> Queue:
    return queue(f"grid:{gid}", using="redis", max_length=1)


def is_final(mode: str) -> bool:
    """Return whether the mode's receiving participant cannot be undone."""
    other = MODES[mode]
    return other is not None and other[0] in FINAL


def enlist(
    tx: DistributedTransaction, mode: str, account: int, provider: Provider, *, is_ordered: bool
) -> None:
    """Enlist branches of this mode that move ten."""
    other = MODES[mode]
    if other is None:
        tx.enlist("grid.a.swap" if mode == "one phase" else "grid.a.order", account=account)
        return
    name, more = other
    if mode.startswith("result"):
        credit = tx.enlist(name, debit=tx.enlist(debit, account=account))
        if mode.endswith(REFUSED):
            tx.enlist(move_b, account=credit["account"], cents=0, refuse=True)
        return
    place = str(account) if mode == "http" else account
    # A participant that cannot be undone is also allowed in a saga.
    more = more | {"pivot": True} if is_ordered and is_final(mode) else more
    if mode.startswith("external"):
        # The payment is first, because a failpoint fires for the first branch that reaches it.
        tx.enlist(name, terminal=provider.terminal(tx.gid), account=account, cents=CENTS, **more)
        tx.enlist(Order, account=account, cents=CENTS, is_sold_out=mode.endswith(REFUSED))
        return
    tx.enlist("grid.a.move", account=account, cents=-CENTS)
    tx.enlist(name, account=place, cents=CENTS, **more)
    if mode.startswith("outbox"):
        tx.publish(mails(), {"account": account})
    if mode.startswith("counter hold"):
        tx.add(own_counter(tx.gid))
    if mode.startswith("queue hold"):
        tx.publish(own_queue(tx.gid), {"account": account})


class Books:
    """The balances of all accounts."""

    def __init__(self, service: ExampleServiceProcess) -> None:
        rows = {using: execute(using, "SELECT id, amount FROM ledger") for using in ALIASES}
        self._has_leader = Counter({account: -cents for account, cents in rows["bank_a"]})
        self._aside = Counter({-account: cents for account, cents in rows["bank_b"]})
        self._sums: Counter[int] = Counter()
        for account, cents in chain(*rows.values()):
            self._sums[abs(account)] += cents
        for name, cents, held in service.execute("SELECT name, cents, held FROM account"):
            self._sums[int(name)] += cents + held

    def of(self, account: int) -> tuple[int, int, int]:
        """Return the amount withdrawn, the amount still reserved, and the account's total."""
        return self._has_leader[account], self._aside[account], self._sums[account]


@contextmanager
def books(service: ExampleServiceProcess) -> Iterator[None]:
    """Provide empty ledgers, an empty queue and a service with empty accounts."""
    service.execute("DELETE FROM account")
    service.execute(ACCOUNTS, ACCOUNTS_MOST)
    mails().purge()
    with ledgers():
        for using in ALIASES:
            execute(using, "DELETE FROM ledger")
        yield
    mails().purge()
