"""A lock guards every commit, wherever the code runs.

In each cell, a holder allocates the next number in one of the contexts, and a rival allocates one
as soon as it can get the lock. A cell's id is `CONTEXT-PLACEMENT-SITUATION-FORM-DATABASES-POOLER`.

| situation | the holder's lock is |
| --- | --- |
| kept | kept, although the rival asks for it during the commit |
| before | force-released between the holder's read and its write, and the holder does not notice |
| during | force-released during COMMIT or PREPARE, and the holder's process notices |
| checks | the same, but while an `atomic()` runs its deferred triggers, which may be earlier |
| after | force-released in the first `on_commit` hook, or else right after the commit |
| lapsed | no longer renewed and expires, but no other caller asks for it |
"""

import asyncio
import random
from dataclasses import dataclass
from itertools import product

import pytest

from coordination import CommitRefused, LockLost, TransactionAborted, distributed_transaction, lock
from tests.support.contexts.catalog import CONTEXTS
from tests.support.contexts.steps import IN_WORKER
from tests.support.covering import pairwise
from tests.support.deadlines import GENEROUS_S
from tests.support.locks.numbering import DATABASES, STORE, Holder, Rival, ticket_tables
from tests.support.transactions import broker
from tests.support.waiting import until

pytestmark = pytest.mark.django_db(transaction=True, databases="__all__")

FACTORS = {
    "name": list(CONTEXTS),
    "placement": ["outside", "inside"],
    "situation": ["kept", "before", "during", "checks", "after", "lapsed"],
    "form": ["lock", "locked", "multilock", "semaphore", "acquired", "twice", "siblings", "given"],
    "databases": ["one", "two"],
    "pooler": ["direct", "pooled"],
}


@dataclass(frozen=True)
class Cell:
    name: str
    placement: str
    situation: str
    form: str = "lock"
    databases: str = "one"
    pooler: str = "direct"

    def __str__(self):
        return "-".join(vars(self).values())

    @property
    def context(self):
        return CONTEXTS[self.name]

    @property
    def is_outside(self):
        return self.placement == "outside"

    @property
    def is_possible(self):
        context = self.context
        if self.databases == "two" and not context.is_atomic_block:
            return False
        if self.databases == "one" and len(context.databases) > 1:
            return False
        if self.is_outside and not context.has_outside:
            return False
        if context.is_rolled_back and self.situation in ("during", "checks"):
            return False  # there is no COMMIT
        if self.situation == "checks" and not context.is_atomic_block:
            return False  # "during" already waits in a trigger
        if (self.is_released_first or self.is_forbidden) and self.situation != "kept":
            return False  # the lock is gone before the situation could arise
        return self.form in self._forms()

    def _forms(self):
        context = self.context
        if self.is_outside and context.holds:
            return ["given"]
        if self.is_outside and context.is_lazy:
            return ["locked"]  # a `with` statement would end before the response is read
        forms = ["lock", "locked", "multilock", "semaphore", "acquired"]
        if not self.is_outside and context.is_async_inside:
            return [*forms, "twice", "siblings"]
        return forms if self.is_outside or not context.has_hooks else [*forms, "twice"]

    @property
    def gate(self):
        """Where the commit waits for the rival."""
        if self.context.is_rolled_back or self.is_released_first:
            return None
        if self.situation == "during" and self.context.is_atomic_block:
            return "cursor"
        return "trigger" if self.situation in ("kept", "during", "checks") else None

    @property
    def is_released_first(self):
        """Whether the lock is released before the transaction begins."""
        context = self.context
        return self.is_outside and context.begins_late and context.abandoned_by == "return"

    @property
    def is_forbidden(self):
        """Whether a prepared participant takes the lock in a worker, which cannot release it."""
        return not self.is_outside and bool(self.context.step) and not self.context.has_hooks

    @property
    def is_guarded(self):
        """Whether the commit needs the lock. These exceptions are documented."""
        context = self.context
        if not self.is_outside:
            return True
        if context.step == "decided":
            return False
        if context.step and context.start_worker:
            return context.is_enlisted_in_block  # otherwise only the submission is checked
        return not self.is_released_first

    @property
    def is_retried(self):
        """Whether Concord runs the code again after a refusal."""
        if self.is_outside:
            return self.context.holds == "election"
        return self.context.step == "decided"

    @property
    def may_commit(self):
        """The permitted answers to whether the holder's rows are there in the end."""
        if self.is_forbidden:
            return {False}
        if self.is_retried or not self.is_guarded:
            return {True}
        if self.gate == "trigger" and self.situation != "kept":
            return {True, False}  # it depends on whether the pin came first
        if self.situation == "before":
            # A block may pin the lock before its participants run.
            return (
                {True, False} if self.is_outside and self.context.is_enlisted_in_block else {False}
            )
        return {True}


def usual_cells():
    """Return one cell for each context: the one in which a fault is most likely."""
    special = [
        Cell("view", "outside", "after", "locked", "two"),
        Cell("command", "outside", "lapsed"),
        Cell("atomic_request", "inside", "checks", databases="two"),
        Cell("thread", "inside", "kept", "twice", pooler="pooled"),
        Cell("block", "outside", "during", databases="two"),
        Cell("block_decided_by_default", "inside", "during", "multilock", "two"),
        Cell("manual_commit_in_new_thread", "outside", "before"),
        Cell("streaming_view", "outside", "before", "locked"),
        Cell("election", "outside", "before", "given"),
        Cell("run_locked", "outside", "before", "given"),
        Cell("async_to_sync_in_atomic", "inside", "kept", "multilock"),
        Cell("atomic_async_task", "inside", "kept", "locked"),
        Cell("atomic_async_task_in_child", "inside", "before", "twice"),
        Cell("atomic_async_consumer", "inside", "kept", "siblings"),
        Cell("prepared_participant", "outside", "before"),
        Cell("saga_pivot", "outside", "before"),
        Cell("worker_participant", "inside", "kept"),
        Cell("worker_participant_of_block", "outside", "before"),
    ]
    cells = {cell.name: cell for cell in special}
    for index, (name, context) in enumerate(CONTEXTS.items()):
        is_inside = context.step or not context.has_outside or not context.has_hooks
        placement = "inside" if is_inside else "outside"
        situation = "kept" if context.abandoned_by else "before"
        cells.setdefault(name, Cell(name, placement, situation, FACTORS["form"][index % 5]))
    return list(cells.values())


def all_cells():
    """Cover each pair of values, and each context with each placement and situation."""
    pairs = pairwise(FACTORS, lambda values: Cell(**values).is_possible, seed=1)
    cells = {*USUAL, *(Cell(**values) for values in pairs)}
    covered = {(cell.name, cell.placement, cell.situation) for cell in cells}
    chance = random.Random(1)
    factors = list(FACTORS.values())
    for start in product(*factors[:3]):
        if start not in covered:
            variants = [Cell(*start, *rest) for rest in product(*factors[3:])]
            if possible := [cell for cell in variants if cell.is_possible]:
                cells.add(chance.choice(possible))
    return sorted(cells, key=order)


def order(cell):
    """Group the cells by their settings, because workers restart when those change.

    `run_locked` goes first, so that its worker has never acquired a lock by itself.
    """
    return cell.pooler, cell.databases, cell.form != "given", str(cell)


USUAL = usual_cells()
CASES = [
    pytest.param(
        cell, id=str(cell), marks=[pytest.mark.cases(quick="all")] if cell in USUAL else []
    )
    for cell in all_cells()
]


@pytest.fixture(scope="module")
def tickets(django_db_setup, django_db_blocker):
    with django_db_blocker.unblock(), ticket_tables():
        yield


def holder_for(cell, site, folder):
    context = cell.context
    if cell.form == "given":
        name, kind = site.resource, context.holds
    else:
        name, kind = f"{site.resource}:own", "semaphore" if cell.form == "semaphore" else "lock"
    databases = list(DATABASES) if cell.databases == "two" else ["default"]
    return Holder(
        journal=str(folder / "journal"),
        name=name,
        kind=kind,
        form=cell.form,
        placement=cell.placement,
        situation="during" if cell.situation == "checks" else cell.situation,
        databases=databases,
        has_hooks=context.has_hooks,
        gate=cell.gate,
        gate_database=context.databases[-1] if len(context.databases) > 1 else databases[-1],
    )


@pytest.mark.guarantee(name="guarded-commit")
@pytest.mark.cases(ci=60)
@pytest.mark.parametrize("cell", CASES)
def test_lock_guards_the_commit(cell, contexts, tickets, settings, tmp_path):
    is_listed = cell.databases == "two" and len(cell.context.databases) == 1
    listed = {"ATOMIC_DATABASES": list(DATABASES)} if is_listed else {}
    stores = settings.COORDINATION["STORES"]
    stores = stores | {STORE: stores[STORE] | {"OPTIONS": {"DEADLINE": GENEROUS_S}}}
    contexts.configure(pooled=cell.pooler == "pooled", STORES=stores, **listed)
    holder = holder_for(cell, contexts, tmp_path)
    if cell.form == "given":
        contexts.lease_options = holder.options

    outcome = contexts.run(cell.name, holder, meanwhile=Rival(holder).run)

    assert holder.notes("attempt"), outcome
    has_committed = check_rows(cell, holder, outcome)
    check_transaction_error(cell, holder, outcome, has_committed)
    check_callers_error(cell, outcome, has_committed)
    if cell.context.has_hooks and has_committed:
        until(lambda: holder.notes("hook"), within_s=20)
    assert len(holder.notes("hook")) == (cell.context.has_hooks and has_committed)
    if not cell.is_forbidden and (holder.gate or holder.situation != "kept"):
        assert holder.notes("met"), "the situation has not arisen"


def check_rows(cell, holder, outcome):
    """Check the numbers, and return whether the holder has committed one."""
    rows, *other_databases = holder.tickets()
    if cell.context.is_rolled_back:
        assert rows == [["rival", 1]]
        ((rows, *other_databases),) = holder.notes("tickets")
    assert all(other == rows for other in other_databases), "the databases differ"
    holders = [name for name, _ in rows]
    numbers = [number for _, number in rows]
    if cell.is_guarded and not cell.context.is_rolled_back:
        assert numbers == list(range(1, len(rows) + 1)), f"two holders have committed: {rows}"
    elif not cell.is_guarded and cell.situation in ("before", "during"):
        assert numbers == [1, 1], f"the lock is not meant to guard this commit: {outcome}"
    assert holders.count("holder") <= 1
    has_committed = "holder" in holders
    assert has_committed in cell.may_commit, f"committed: {has_committed}, {outcome}"
    return has_committed


def check_transaction_error(cell, holder, outcome, has_committed):
    """Check that the transaction raised if and only if it did not commit."""
    context = cell.context
    *earlier, last = outcome.transactions
    attempts = len(holder.notes("attempt"))
    assert all(issubclass(failure.kind, CommitRefused) for failure in earlier)
    if cell.is_retried and cell.situation == "before":
        assert attempts == 2
    elif not (cell.is_retried and cell.situation in ("during", "checks")):
        assert attempts == 1
    assert len(holder.notes("reached the commit")) == attempts, f"raised too early: {outcome}"
    if has_committed:
        assert last is None, f"raised although it has committed: {last}"
        return
    assert last is not None, "returned although it has not committed"
    if context.is_enlisted_in_block and cell.is_outside:
        assert issubclass(last.kind, TransactionAborted | CommitRefused), last
    else:
        assert issubclass(last.kind, TransactionAborted if context.step else CommitRefused), last
    if cell.is_forbidden:
        assert "lock" in last.text


def check_callers_error(cell, outcome, has_committed):
    """Check that the caller learns of a loss, and gets CommitRefused only if nothing committed."""
    context = cell.context
    error = outcome.error
    if context.abandoned_by:
        assert error is None or error.kind in (asyncio.CancelledError, ZeroDivisionError), error
    elif not has_committed and not context.is_in_hook:
        assert error is not None
        assert error.kind is outcome.transactions[-1].kind, error
    elif not has_committed or (cell.is_outside and cell.situation != "kept" and not context.holds):
        assert error is not None, "the loss was not reported"
        assert issubclass(error.kind, LockLost), error
        assert not issubclass(error.kind, CommitRefused), f"a transaction has committed: {error}"
    else:
        assert error is None


def test_every_context_has_a_usual_case():
    usual = [case.values[0] for case in CASES if case.marks]

    assert {cell.name for cell in usual} == set(CONTEXTS)
    assert all(cell.is_possible for cell in usual)
    for factor in ("placement", "situation", "form", "databases", "pooler"):
        assert {getattr(cell, factor) for cell in usual} == set(FACTORS[factor])


def test_known_loss_keeps_a_transaction_from_being_submitted_to_workers(contexts):
    contexts.workers.stop()
    broker.clear()

    with pytest.raises(LockLost), lock(contexts.resource, using=STORE) as grant:
        lock.force_release(grant.name, using=STORE, actor="ada", reason="it seems stuck")
        with pytest.raises(LockLost):
            grant.renew()
        with pytest.raises(LockLost), distributed_transaction("late", wait=False) as tx:
            tx.enlist(f"{IN_WORKER}.prepared", data={})

    assert broker.messages("bank.prepare") == []
