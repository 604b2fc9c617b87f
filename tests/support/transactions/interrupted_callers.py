"""Participants that run a test hook, and transactions of each form that use them."""

from coordination import TCC, distributed_transaction, participant
from coordination.transactions.api import DistributedTransaction
from coordination.transactions.participants.context import Context
from tests.support.transactions import ledger
from tests.support.transactions.bodies import change
from tests.support.transactions.saga_steps import hooks


def work(ctx: Context) -> None:
    change("bank_a")
    hooks["stop"]()


participant("test.stopped.xa", using="bank_a")(work)
participant("test.stopped.last", using="bank_a", mode="last")(work)


class Reserves(TCC):
    name = "test.stopped.tcc"
    using = "bank_a"
    external = False

    def reserve(self, ctx: Context) -> None:
        work(ctx)

    def confirm(self, ctx: Context) -> None:
        pass

    def cancel(self, ctx: Context) -> None:
        ledger.execute("bank_a", "UPDATE ledger SET amount = amount + 1 WHERE id = 1")


def alone(name: str, *, deadline: float = 60) -> DistributedTransaction:
    tx = distributed_transaction("stopped", deadline=deadline)
    tx.enlist(name)
    return tx


def beside(name: str, *, deadline: float = 60) -> DistributedTransaction:
    tx = distributed_transaction("stopped", deadline=deadline)
    tx.enlist("test.b.add", cents=1)
    tx.enlist("test.home.add", cents=1)
    tx.enlist(name)
    return tx


def step(name: str, *, deadline: float = 60) -> DistributedTransaction:
    tx = distributed_transaction("stopped", protocol="saga", deadline=deadline)
    tx.enlist("test.b.add", cents=1)
    tx.enlist(name)
    tx.enlist("test.home.add", cents=1)
    return tx


def pivot(name: str) -> DistributedTransaction:
    tx = distributed_transaction("stopped", protocol="saga", deadline=60)
    tx.enlist("test.b.add", cents=1)
    tx.enlist(name, pivot=True)
    tx.enlist("test.home.add", cents=1)
    return tx
