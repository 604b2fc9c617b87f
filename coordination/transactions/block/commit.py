"""Commit a block that wrote to several databases, or that enlisted participants.

Each written database becomes a branch. These vote last, and only in the caller's process, so the
transaction aborts at its deadline if the caller dies before the decision.
"""

import json
import logging
import math
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial

from coordination import conf
from coordination.connections.django_db import database
from coordination.connections.django_db.introspection import has_table
from coordination.connections.django_db.transaction_events import DetachedCallbacks
from coordination.exceptions import (
    CoordinationError,
    InvalidArgument,
    NotSupportedByStore,
    OutcomeUnknown,
    StoreUnavailable,
)
from coordination.runtime import clock, deadlines
from coordination.transactions import spans
from coordination.transactions.api import DistributedTransaction
from coordination.transactions.block import adopted_branches, in_place
from coordination.transactions.block.adopted_branches import AdoptedAttempt
from coordination.transactions.block.databases import BlockDatabase, WriteStatus
from coordination.transactions.client import hook_runner, submission
from coordination.transactions.client.options import is_in_worker
from coordination.transactions.core import saga_progress
from coordination.transactions.core.types import (
    BLOCK_PARTICIPANT,
    ROW_REGISTER,
    BranchWork,
    Form,
    Mode,
    NewBranch,
    NewTransaction,
    Outcome,
    Protocol,
    TransactionStatus,
    Vote,
)
from coordination.transactions.errors import RETRYABLE
from coordination.transactions.execution import action_runner, completion
from coordination.transactions.execution.branch_group import BranchGroup
from coordination.transactions.execution.saga_runner import SagaRunner
from coordination.transactions.participants import breakers
from coordination.transactions.participants.branch_plan import BARRIER_VENDORS, Enlistment
from coordination.transactions.participants.context import Context
from coordination.transactions.stores.backends import store
from coordination.transactions.stores.pending_begin import PendingBegin

logger = logging.getLogger(__name__)

VOTE_POLL_MIN_S = 0.003
VOTE_POLL_MAX_S = 0.1

Written = Mapping[BlockDatabase, WriteStatus]


class BlockTransaction(DistributedTransaction):
    """The distributed transaction behind a block."""

    def __init__(self, name: str, databases: Mapping[str, BlockDatabase]) -> None:
        super().__init__(name, deadline=conf.current().transactions.deadline_ms / 1000)
        self._databases = databases
        self._written: Written = {}
        self._failure: Exception | None = None
        self._started = 0.0

    @property
    def has_branches(self) -> bool:
        """Return whether any participant, queue or counter has joined."""
        return bool(self._enlisted or self._effects)

    @property
    def pending_databases(self) -> tuple[str, ...]:
        """Return the databases in which the decided commit may not be visible yet."""
        if self._stored is None or not self._is_committed:
            return ()
        branches = hook_runner.unapplied(self._stored, self._hooks)
        return tuple(sorted({branch.using for branch in branches}))

    def checkpoint(self) -> Callable[[], None]:
        """Return a function that undoes all later calls of `enlist`, `publish` and `add`."""
        count = len(self._enlisted)
        effects = self._effects.copy()

        def restore() -> None:
            del self._enlisted[count:]
            self._effects = effects

        return restore

    def run_in_place(self) -> None:
        """Change the queues and counters of the block's own databases, in its transactions.

        As branches, they would need a second session, and might wait for the block's row locks.
        """
        for effect in self._effects.take(
            lambda e: e.mode is Mode.XA and e.using in self._databases
        ):
            context = Context(gid=self.gid, branch=self.gid, remaining_ms=self._deadline_ms)
            args = json.loads(effect.args_json)
            self._databases[effect.using].has_messages |= "messages" in args
            in_place.run_body(self.name, effect, context, args)
        if any(member.is_in_test_case for member in self._databases.values()):
            returned = in_place.run_in_test_case(self.name, self.gid, self._enlistments)
            self._waiter.local.returned.update(returned)
            self._waiter.status = TransactionStatus(outcome=Outcome.COMMITTED)
            self._sent = True

    def commit(self, written: Written, *, due: float) -> None:
        """Return once the commit is decided. `due` is the block's monotonic deadline."""
        database.require_postgresql(store().using)
        self._written = written
        self._open = False
        self._started = clock.monotonic()
        if due < math.inf:
            left_ms = max(1, int((due - self._started) * 1000))
            # A long deadline would prolong the row locks after a crash. Only participants need it.
            self._deadline_ms = left_ms if self._enlisted else min(left_ms, self._deadline_ms)
        self._supervisor.start(self._deadline_ms)
        with spans.caller_span(self.gid, self.name, self._protocol, waits=True):
            self._supervisor.run(self._commit)
            self._require_committed()

    def run_callbacks(self, callbacks: DetachedCallbacks, *, committed: bool) -> None:
        """Run the block's callbacks, and those of inline participants, as the outcome requires."""
        if not self._sent:
            callbacks.run(committed=committed)
            return
        self._hooks.add(0, callbacks)
        if self._may_commit:
            self._settle_hooks()
            if committed and self.pending_databases:
                logger.warning(
                    "Transaction %s is committed, but not yet applied in %s. Its on_commit hooks "
                    "wait for that.",
                    self.gid,
                    ", ".join(self.pending_databases),
                )
        else:
            self._hooks.run(committed=False)

    # Planning

    def _plan(self) -> NewTransaction:
        """Return the transaction: the enlisted branches, and then one for each written database."""
        forms = self._forms()
        for member in self._databases.values():
            if member.is_used:
                member.suspend()
            else:
                member.finish(committed=True)
        new = self._new(prepares_all=bool(forms))
        branches = list(new.branches)
        for member in sorted(forms, key=lambda m: (forms[m] is not Form.PREPARE, m.has_messages)):
            form = forms[member]
            earlier = branches if form is Form.PIVOT else new.branches
            branch = NewBranch(
                seq=len(branches) + 1,
                participant=BLOCK_PARTICIPANT + member.alias,
                node=new.node,
                using=member.alias,
                mode=Mode.SAGA if form is Form.PIVOT else Mode.XA,
                form=form,
                inline=True,
                args={},
                after=tuple(before.seq for before in earlier),
            )
            branches.append(branch)
        protocol = Protocol.LAST_RESOURCE if Form.PIVOT in forms.values() else new.protocol
        return replace(new, protocol=protocol, branches=tuple(branches))

    def _forms(self) -> dict[BlockDatabase, Form]:
        """Return each written database's role in the commit. Raises NotSupportedByStore."""
        for member in self._written:
            _require_tables(member)
        unprepared = [member for member, status in self._written.items() if not status.can_prepare]
        has_row_register = self._register == ROW_REGISTER
        if len(unprepared) > (1 if has_row_register else 0):
            raise _cannot_prepare_error(unprepared, self._register)
        forms = dict.fromkeys(self._written, Form.PREPARE)
        for member, status in self._written.items():
            can_decide = member.alias == store().using and status.is_read_committed
            if member in unprepared:
                forms[member] = Form.LAST if can_decide else Form.PIVOT
            elif can_decide and has_row_register and not unprepared and not member.has_messages:
                # Its messages would be visible before the rows of the other databases.
                forms[member] = Form.LAST
        return forms

    # Committing

    def _commit(self) -> None:
        begin: PendingBegin | None = None
        try:
            begin = PendingBegin(self._plan())
            self._sent = True
            self._supervisor.new = self._stored = begin.new
            self._decide(begin)
        except (*RETRYABLE, OutcomeUnknown) as error:
            self._failure = error
        finally:
            for member in self._written:
                deadlines.run_cleanup(partial(member.finish, committed=False))
        if begin is None or begin.result is None:
            self._supervisor.new = None
            return
        if self._is_committed:
            with suppress(CoordinationError, *RETRYABLE):  # `run_callbacks` goes on trying
                deadlines.run_cleanup(partial(self._apply, begin.new))
        elif self._waiter.known_decision() is not None or self._failure is not None:
            self._supervisor.abort_because(f"the block could not commit: {self._failure}")

    def _decide(self, begin: PendingBegin) -> None:
        new = begin.new
        works = [new.first_attempt(branch) for branch in new.branches if branch.is_of_block]
        if len(works) < len(new.branches):
            self._waiter.status = self._hooks.collect(partial(submission.submit, begin)).status
            works = self._wait_for_participants(works)
        prepared = [self._aged(work) for work in works if work.mode is Mode.XA]
        if prepared:
            for work in prepared:
                breakers.record_success(work)  # its database has just responded
            adopted = {w.seq: AdoptedAttempt(w, self._databases[w.using]) for w in prepared}
            group = BranchGroup(gid=self.gid, works=prepared, begin=begin, adopted={**adopted})
            group.prepare()
            self._waiter.status = group.status
        if works and works[-1].form is Form.PIVOT and self._waiter.known_decision() is None:
            last = self._aged(works[-1])
            ballot = adopted_branches.commit_last_resource(last, self._databases[last.using])
            self._waiter.status = action_runner.record_votes(self.gid, ballot, quorum=None)

    def _wait_for_participants(self, works: Sequence[BranchWork]) -> list[BranchWork]:
        """Return the block's branches once all others have voted yes, and otherwise none."""
        due = self._supervisor.due
        while works and self._waiter.known_decision() is None and not deadlines.is_over():
            for snapshot in store().snapshots([self.gid]):
                votes = {branch.vote for branch in snapshot.branches if not branch.is_of_block}
                if snapshot.outcome is not None or Vote.NO in votes:
                    works = []
                elif None not in votes:
                    # A nested transaction may have changed the last agent's form.
                    return [replace(w, form=snapshot.branches[w.seq - 1].form) for w in works]
            waited_s = clock.monotonic() - self._started
            time.sleep(min(VOTE_POLL_MIN_S + waited_s / 10, VOTE_POLL_MAX_S))
        self._waiter.seen = self._waiter.wait_decided(due)
        return []

    def _apply(self, new: NewTransaction) -> None:
        """Finish the branches. Those with messages go last, so that consumers see the rows."""
        has_participants = not all(branch.is_of_block for branch in new.branches)
        if has_participants:
            (snapshot,) = store().snapshots([self.gid])
        else:
            snapshot = saga_progress.after_begin(new)
        prepared = [
            action_runner.work_of(snapshot, branch)
            for branch in snapshot.branches
            if branch.form is Form.PREPARE
            and action_runner.can_finish_locally(branch)
            and not branch.finished
        ]
        with_messages = {member.alias for member in self._written if member.has_messages}
        first = [work for work in prepared if work.using not in with_messages]
        second = [work for work in prepared if work.using in with_messages]
        for works in filter(None, (first, second)):
            results = completion.finish_and_record(works, Outcome.COMMITTED)
            self._hooks.applied |= {result.seq for result in results if not result.actual.heuristic}
            if len(results) < len(works):
                return
        if has_participants:
            inline = [branch.seq for branch in new.inline_participants]
            SagaRunner(gid=self.gid, local_seqs=inline, recheck_all=True).advance()

    def _require_committed(self) -> None:
        if self._is_committed:
            return
        for member in self._written:
            if member.refusal is not None:
                raise member.refusal
        if self._waiter.known_decision() is not None:
            self._waiter.require_committed(None)
        label = f"transaction {self.name!r} ({self.gid})"
        reason = str(self._failure or "the coordinator's database did not respond")
        if not self._may_commit:
            raise StoreUnavailable(
                f"{label} was not committed: {reason}", name=self.name, reason=reason
            ) from self._failure
        raise OutcomeUnknown(
            f"The outcome of {label} is unknown: {reason}. It commits in all databases or in "
            f"none; `manage.py concord resolve {self.gid} --explain` shows which.",
            name=self.name,
            reason=reason,
        ) from self._failure

    @property
    def _is_committed(self) -> bool:
        decision = self._waiter.known_decision()
        return decision is not None and decision.outcome is Outcome.COMMITTED

    @property
    def _may_commit(self) -> bool:
        """Return False if a database has rolled back: no other process can redo its work."""
        return self._sent and all(member.may_be_durable for member in self._written)

    def _aged(self, work: BranchWork) -> BranchWork:
        return work.after_ms(int((clock.monotonic() - self._started) * 1000))

    # Enlisting

    def _check_outside_atomic(self, using: str, what: str) -> None:
        """Allow every database: the branches run when the block ends, on other sessions."""

    def _check_not_in_worker(self, participant: str) -> None:
        if is_in_worker():
            raise InvalidArgument(
                f"distributed_atomic() would block this Celery worker until {participant!r} has "
                "voted in another task. Use distributed_transaction(wait=False) here.",
                name=participant,
            )

    def _check_last_resource(self, enlistment: Enlistment) -> None:
        if not enlistment.undoable:
            raise InvalidArgument(
                f"participant {enlistment.participant!r} can be neither prepared nor undone, so it "
                f"cannot join distributed_atomic(). Add database {enlistment.using!r} to the "
                "block, and do the participant's work there.",
                name=enlistment.participant,
            )


def _require_tables(member: BlockDatabase) -> None:
    alias = member.alias
    if member.connection.vendor not in BARRIER_VENDORS:
        problem = (
            f"is {member.connection.vendor}, and only PostgreSQL and SQLite can share a commit. "
            "Write to it from a queue's consumer, or in a block of its own"
        )
    elif not has_table(alias, "concord_barrier"):
        problem = f"lacks Concord's tables. Run `manage.py migrate --database {alias}`"
    else:
        return
    raise NotSupportedByStore(
        f"distributed_atomic() committed nothing: database {alias!r} {problem}.", store=alias
    )


def _cannot_prepare_error(members: Sequence[BlockDatabase], register: str) -> NotSupportedByStore:
    aliases = " and ".join(repr(member.alias) for member in members)
    rule = "Only one" if register == ROW_REGISTER else f"With the register {register!r}, no"
    return NotSupportedByStore(
        f"distributed_atomic() committed nothing: it wrote to {aliases}, which cannot prepare a "
        f"transaction. {rule} such database may take part. Use PostgreSQL with "
        "max_prepared_transactions above 0, which needs a restart, or use a saga or TCC "
        "participant for a database that cannot prepare. A message or task counts as a write; "
        "within= chooses a message's database.",
        store=members[-1].alias,
    )
