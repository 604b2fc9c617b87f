"""Distributed transactions. The state is what has changed once recovery has finished them."""

from contextlib import suppress

from celery import signature

import coordination as concord
from coordination.connections.django_db import database
from coordination.transactions.api import DistributedTransaction
from coordination.transactions.execution import worker
from coordination.transactions.recovery import open_holds, orphans, sweeper
from coordination.transactions.stores.tables import Transaction
from tests.support.interruptions.table import Scene, rows
from tests.support.transactions import ledger, recovery
from tests.support.transactions.payments import participants as payments
from tests.support.transactions.payments.provider import REFUNDED
from tests.support.transactions.saga_runs import EXPIRED_LEASES


@concord.participant("interrupted.notify", using="bank_a")
def notify(ctx, name):
    ctx.after_commit(signature("interrupted.task", (name,)))


@concord.participant("bank.interrupted.a", using="bank_a")
def add_a_in_worker(ctx, cents):
    ledger.add(ctx, using="bank_a", cents=cents)


@concord.participant("bank.interrupted.b", using="bank_b")
def add_b_in_worker(ctx, cents):
    ledger.add(ctx, using="bank_b", cents=cents)


@concord.participant("interrupted.last", using="bank_b", mode="last")
def add_last(ctx, cents):
    ledger.add(ctx, using="bank_b", cents=cents)


@concord.participant("interrupted.quote", using="bank_a")
def quote(ctx):
    ledger.add(ctx, using="bank_a", cents=1)
    return {"cents": 1}


class Charge(concord.Saga):
    name = "interrupted.charge"
    using = "bank_b"
    external = False

    def action(self, ctx, cents):
        ledger.add(ctx, using=self.using, cents=cents)
        return cents

    def compensate(self, ctx, cents):
        ledger.add(ctx, using=self.using, cents=-ctx.result)


def make_due():
    database.run(
        "default",
        database.Statement(f"{recovery.PAST} WHERE ended_at IS NULL"),
        database.Statement("UPDATE concord_branch SET next_at = NULL"),
    )


class Transfer(Scene):
    label, subject_class = "distributed_transaction", DistributedTransaction
    stores, before, has_own_deadline = ("postgresql",), "", True

    def set_up(self):
        for using in ledger.ALIASES:
            ledger.execute(using, "DELETE FROM ledger; INSERT INTO ledger VALUES (1, 100)")
        self.tasks = set()
        self.subject = self.transaction()

    def transaction(self, *participants, **options):
        tx = concord.distributed_transaction(self.name, deadline=self.deadline_s, **options)
        for name in participants:
            tx.enlist(name, cents=1)
        return tx

    def state(self):
        changed = [using[-1] for using in ledger.ALIASES if ledger.amount(using) != 100]
        assert all(abs(ledger.amount(using) - 100) <= 1 for using in ledger.ALIASES)
        self.tasks |= {repr(args) for args, _ in self.world.take_tasks("celery")}
        return " ".join(changed + ["task"] * any(self.name in each for each in self.tasks))

    def recover(self):
        unfinished = Transaction.objects.filter(ended_at=None)
        if unfinished.exists():
            make_due()
            sweeper.sweep_once()
        for phase, task in (("prepare", worker.prepare), ("finish", worker.finish)):
            for _, kwargs in self.world.take_tasks(f"bank.{phase}"):
                task(**kwargs)
        if is_prepared := any(map(ledger.prepared, ledger.ALIASES)):
            orphans.sweep(min_age_s=0)
        return not (is_prepared or unfinished.exists())

    def is_undecided(self):
        return Transaction.objects.filter(name=self.name, outcome=None).exists()

    def go_on(self):
        with concord.distributed_transaction("second", deadline=2) as tx:
            tx.enlist("test.a.add", cents=0)
            tx.enlist("test.b.add", cents=0)

    def two_databases(self):
        with self.transaction("test.a.add", "test.b.add"):
            pass

    async def atwo_databases(self):
        async with self.transaction("test.a.add", "test.b.add"):
            pass

    def one_database(self):
        with self.transaction("test.home.add"):
            pass

    def last_resource(self):
        with self.transaction("test.a.add", "interrupted.last"):
            pass

    def tcc(self):
        with self.transaction("test.b.hold", "test.a.add"):
            pass

    def saga(self):
        with self.transaction("test.b.pay", "test.a.add", protocol="saga"):
            pass

    def references(self, protocol="2pc"):
        with self.transaction(protocol=protocol) as tx:
            tx.enlist(Charge, cents=tx.enlist(quote)["cents"])

    def saga_references(self):
        self.references("saga")

    def paxos(self):
        with self.transaction("test.a.add", "test.b.add", protocol="paxos"):
            pass

    def no_vote(self):
        try:
            with self.transaction("test.a.add") as tx:
                tx.enlist("test.b.add", cents=-101)
        except concord.TransactionAborted:
            return

    def after_commit(self):
        with self.transaction() as tx:
            tx.enlist("interrupted.notify", name=self.name)


class Effects(Transfer):
    stores = ("postgresql", "redis", "sqlite", "zookeeper", "rabbitmq")

    def set_up(self):
        super().set_up()
        if self.using != "rabbitmq":
            self.counter = concord.counter(self.name, maximum=2, using=self.using)
        if self.using != "zookeeper":
            self.queue = concord.queue(self.name, using=self.using)
            self.queue.stats()

    def state(self):
        added = self.using != "rabbitmq" and self.counter.get()
        published = self.using != "zookeeper" and self.queue.stats().held
        if self.using == "rabbitmq" and published > 1:
            # It also counts the copies of a message, of which a consumer gets only one.
            self.ids = getattr(self, "ids", set()) | {each.id for each in self.queue.reserve(10)}
        published = len(getattr(self, "ids", ())) or published
        return super().state() + " added" * added + " published" * published

    def go_on(self):
        if self.using != "rabbitmq":
            self.counter.set(2)

    def close(self):
        self.world.delete_queues(self.name)

    def add(self):
        with self.transaction("test.a.add") as tx:
            tx.add(self.counter, 1)

    def publish(self):
        with self.transaction("test.a.add") as tx:
            tx.publish(self.queue, "new")


class Holds(Effects):
    """Capacity that is reserved in a store that cannot prepare, before the last resource votes."""

    label, stores = "distributed_transaction.hold", ("redis", "sqlite")

    def set_up(self):
        super().set_up()
        if self.using in self.stores:
            self.queue = concord.queue(f"{self.name}.bounded", max_length=2, using=self.using)
            self.queue.stats()

    def state(self):
        holds, unreachable = open_holds.list_holds()
        is_held = any(hold.name.startswith(self.name) for hold in holds)
        return super().state() + " held" * is_held + " unknown" * bool(unreachable)

    def go_on(self):
        """Use all the capacity, which a hold that is left would prevent."""
        super().go_on()
        if self.using in self.stores:
            self.queue.purge()
            self.queue.publish_many(["first", "second"])

    def commit(self, cents=1):
        with self.transaction() as tx:
            tx.enlist("interrupted.last", cents=cents)
            if self.using != "rabbitmq":
                tx.add(self.counter, 1)
            if self.using != "zookeeper":
                tx.publish(self.queue, "new")

    def abort(self):
        with suppress(concord.TransactionAborted):
            self.commit(cents=-101)


class Payment(Transfer):
    """An external step. A fault also strikes its requests to the provider."""

    label = "distributed_transaction.external"

    def set_up(self):
        super().set_up()
        self.provider = self.world.provider
        self.terminal = self.provider.terminal(
            self.name, port=self.world.provider_port, timeout_s=max(self.deadline_s, 0.5)
        )

    def state(self):
        assert self.name not in self.provider.overlaps
        kept = [state for state in self.provider.states(self.name) if state != REFUNDED]
        return " ".join([*super().state().split(), *kept])

    def recover(self):
        ledger.execute("bank_b", EXPIRED_LEASES)
        return super().recover()

    def pay(self, tx, step, **options):
        tx.enlist(step, terminal=self.terminal, account=1, cents=1, **options)

    def checkout(self, step, protocol, *, is_sold_out=False):
        with self.transaction(protocol=protocol) as tx:
            self.pay(tx, step)
            tx.enlist(payments.Order, account=1, cents=1, is_sold_out=is_sold_out)

    def saga(self):
        self.checkout(payments.Charge, "saga")

    def tcc(self):
        self.checkout(payments.Authorization, "2pc")

    def compensate(self):
        with suppress(concord.TransactionAborted):
            self.checkout(payments.Charge, "saga", is_sold_out=True)


class FinalPayment(Payment):
    def is_undecided(self):
        return False  # once the payment may have started, its caller can no longer abort

    def pivot(self):
        with self.transaction("test.a.add", protocol="saga") as tx:
            self.pay(tx, payments.FinalCharge, pivot=True)


class Submitted(Transfer):
    """A transaction whose branches wait for a worker."""

    def set_up(self):
        super().set_up()
        self.subject = self.transaction("bank.interrupted.a", "bank.interrupted.b", wait=False)

    def state(self):
        """Return "" for either outcome, because the deadline may pass before a worker starts."""
        return super().state().replace("a b", "")

    def is_undecided(self):
        return False  # its caller does not wait for the outcome


class Pending(Submitted):
    before, has_own_deadline = "a b", False

    def set_up(self):
        super().set_up()
        self.subject = concord.distributed_transaction(self.name, deadline=300, wait=False)
        self.subject.enlist("bank.interrupted.a", cents=1)
        self.subject.enlist("bank.interrupted.b", cents=1)
        self.subject.submit()

    state = Transfer.state


class Committed(Transfer):
    before, has_own_deadline = "a b", False

    def set_up(self):
        super().set_up()
        with concord.distributed_transaction(self.name, key=self.name, deadline=60) as tx:
            tx.enlist("test.a.add", cents=1)
            tx.enlist("test.b.add", cents=1)
        self.subject = concord.distributed_transaction(self.name, key=self.name)

    def read_fence(self):
        concord.read_fence("bank_a", wait=self.deadline_s)

    async def aread_fence(self):
        await concord.aread_fence("bank_a", wait=self.deadline_s)


class Repeated(Transfer):
    """A second call with the same key, which must read the results."""

    before = "a"
    has_own_deadline = False

    def set_up(self):
        super().set_up()
        for _ in range(2):
            with concord.distributed_transaction(self.name, key=self.name, deadline=60) as tx:
                self.step = tx.enlist(quote)

    def step_result(self):
        return self.step.result(self.deadline_s)

    async def astep_result(self):
        return await self.step.aresult(self.deadline_s)


def wait(scene):
    return scene.deadline_s


TX = "distributed_transaction"
ROWS = [
    *rows(Transfer, "two_databases", after="a b", covers=f"{TX}.__enter__ {TX}.__exit__"),
    *rows(Transfer, "atwo_databases", after="a b", covers=f"{TX}.__aenter__ {TX}.__aexit__"),
    *rows(Transfer, "one_database", after="t"),
    *rows(Transfer, "last_resource tcc saga", after="a b"),
    *rows(Transfer, "paxos", after="a b", only=("paxos",)),
    *rows(Transfer, "no_vote"),
    *rows(Transfer, "references saga_references", after="a b"),
    *rows(
        Repeated,
        "step_result astep_result",
        returns={"cents": 1},
        covers="Step.result Step.aresult",
    ),
    *rows(
        Transfer,
        "after_commit",
        after="task",
        only=("redis", "rabbitmq"),
        covers="Context.after_commit",
    ),
    *rows(Effects, "add", after="a added", only=("postgresql", "redis", "sqlite", "zookeeper")),
    *rows(
        Effects, "publish", after="a published", only=("postgresql", "redis", "sqlite", "rabbitmq")
    ),
    *rows(Holds, "commit", after="b added published"),
    *rows(Holds, "abort", only=("redis", "sqlite", "zookeeper", "rabbitmq")),
    *rows(Payment, "saga tcc", after="a b charged"),
    *rows(Payment, "compensate"),
    *rows(FinalPayment, "pivot", after="a b charged"),
    *rows(Submitted, "submit asubmit"),
    *rows(Pending, "cancel", after=""),
    *rows(Committed, "result aresult", "applied", wait, returns="committed"),
    *rows(Committed, "read_fence aread_fence", covers="read_fence aread_fence"),
]
