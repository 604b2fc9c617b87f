"""Commit a block through the coordinator, if `decided_commit` cannot, as with participants.

Each written database becomes a branch. These vote last, and only in the caller's process, so the
transaction aborts if the caller dies before the decision; see `recovery.dead_callers`.
"""

import json
import math
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any

from coordination import conf
from coordination.connections.django_db import database
from coordination.connections.django_db.introspection import has_table
from coordination.connections.django_db.transaction_events import DetachedCallbacks
from coordination.exceptions import (
    CoordinationError,
    InvalidArgument,
    OutcomeUnknown,
    StoreUnavailable,
)
from coordination.kernel import names
from coordination.kernel.names import Name
from coordination.routers import migrate_advice
from coordination.runtime import clock, deadlines
from coordination.transactions.block import adopted_branches, commit_order, in_place, refusals
from coordination.transactions.block.adopted_branches import AdoptedAttempt
from coordination.transactions.block.databases import BlockDatabase
from coordination.transactions.block.messages import BlockMessages
from coordination.transactions.block.refusals import Written
from coordination.transactions.client import hook_runner
from coordination.transactions.client.driver import TransactionDriver
from coordination.transactions.client.enlistment_rules import EnlistmentRules
from coordination.transactions.client.options import (
    TransactionOptions,
    is_in_worker,
    resolve_register,
)
from coordination.transactions.core import saga_progress
from coordination.transactions.core.block_order import PUBLISH_PARTICIPANT
from coordination.transactions.core.steps import Step
from coordination.transactions.core.types import (
    BLOCK_PARTICIPANT,
    ROW_REGISTER,
    SESSION_ARGUMENT,
    BranchResult,
    BranchWork,
    Form,
    Mode,
    NewBranch,
    NewTransaction,
    Outcome,
    Protocol,
    TransactionSnapshot,
    Vote,
)
from coordination.transactions.errors import RETRYABLE, unknown_outcome_error
from coordination.transactions.execution import action_runner, completion
from coordination.transactions.execution.branch_group import BranchGroup
from coordination.transactions.execution.saga_runner import SagaRunner
from coordination.transactions.participants import breakers
from coordination.transactions.participants.branch_plan import Enlistment
from coordination.transactions.participants.context import Context
from coordination.transactions.participants.effect_providers import CounterLike, QueueLike
from coordination.transactions.stores.backends import store
from coordination.transactions.stores.pending_begin import PendingBegin

VOTE_WAIT_MS = 50
"""How long the server waits for the participants' votes. After that, the caller polls."""
VOTE_POLL_MIN_S = 0.003
VOTE_POLL_MAX_S = 0.1


class BlockTransaction:
    """The distributed transaction behind a block. It implements `ending.SharedCommit`."""

    idle_database: BlockDatabase | None = None

    def __init__(self, name: str, databases: Mapping[str, BlockDatabase]) -> None:
        self.name = names.validate_name(name, what="transaction name")
        self._options = TransactionOptions(
            name=self.name,
            deadline_ms=conf.current().transactions.deadline_ms,
            register=resolve_register(None, Protocol.TWO_PHASE),
        )
        self._driver = TransactionDriver(_BlockRules(self._options))
        self._draft = self._driver.draft
        self.gid = self._driver.gid
        self.is_recorded = False
        """Whether the coordinator is known to have the transaction."""
        self._databases = databases
        self._written: Written = {}
        self._failure: Exception | None = None
        self._started = 0.0
        self._snapshot: TransactionSnapshot | None = None
        """The transaction after its latest votes, if that is known without another read."""
        self._unrecorded: Sequence[BranchResult] = ()
        self._record_by = math.inf
        self._wait_for_record: Callable[[], None] | None = None

    @property
    def has_branches(self) -> bool:
        """Return whether any participant, queue or counter has joined."""
        return self._draft.has_branches

    @property
    def pending_databases(self) -> tuple[str, ...]:
        """Return the databases in which the decided commit may not be visible yet."""
        return self._driver.pending_databases

    def checkpoint(self) -> Callable[[], None]:
        """Return a function that undoes all later calls of `enlist`, `publish` and `add`."""
        return self._draft.checkpoint()

    def enlist(
        self, participant: str, args: dict[str, Any], *, after: Iterable[Step] | None, pivot: bool
    ) -> Step:
        """Add the branch of the participant with this name."""
        return self._draft.enlist(participant, args, after=after, pivot=pivot)

    def publish(
        self, queue: Name | QueueLike, body: Any, *, using: str | None = None, **options: Any
    ) -> str:
        """Publish a message with the commit, and return the message's id."""
        return self._draft.publish(queue, body, options | {"using": using})

    def add(self, counter: Name | CounterLike, amount: int = 1, **options: Any) -> None:
        """Add to a counter with the commit."""
        self._draft.add(counter, amount, options)

    def run_in_place(self, messages: BlockMessages) -> None:
        """Change the queues and counters of the block's own databases, in its transactions.

        As branches, they would need a second session, and might wait for the block's row locks.
        Messages remain a branch if their database cannot commit after the block's other ones.
        """
        used = {alias for alias, member in self._databases.items() if member.is_used}
        used |= {each.using for each in self._draft.enlistments if each.using in self._databases}

        def fits(effect: Enlistment) -> bool:
            member = self._databases.get(effect.using)
            if effect.mode is not Mode.XA or member is None:
                return False
            if not effect.participant.startswith(PUBLISH_PARTICIPANT):
                return True
            return messages.claim_queues(member, is_alone=used == {member.alias})

        for effect in self._draft.take_effects(fits):
            context = Context(gid=self.gid, branch=self.gid, remaining_ms=self._options.deadline_ms)
            args = json.loads(effect.args_json)
            in_place.run_body(self.name, effect, context, args)
        if any(member.is_in_test_case for member in self._databases.values()):
            returned = in_place.run_in_test_case(self.name, self.gid, self._draft.enlistments)
            self._driver.record_commit_in_place(returned)

    def commit(self, written: Written, *, due: float) -> None:
        """Return once the commit is decided. `due` is the block's monotonic deadline."""
        if self.has_branches:  # which a sequential commit could not run either
            database.require_postgresql(store().using)
        self._written = written
        self._draft.close()
        self._started = clock.monotonic()
        deadline_ms = self._options.deadline_ms
        if due < math.inf:
            left_ms = max(1, int((due - self._started) * 1000))
            # A long deadline would prolong the row locks after a crash. Only participants need it.
            deadline_ms = left_ms if self._draft.has_participants else min(left_ms, deadline_ms)
        self._driver.start(deadline_ms)
        with self._driver.span(waits=True):
            self._driver.supervise(self._commit)
            # After `supervise`, which would wait for the reply.
            deadlines.run(self._start_recording, until=self._record_by)
            self._require_committed()

    # After `commit` has returned or raised

    def unrecorded_s(self, *, checks_s: float, commit_s: float) -> float:
        """Return the time of the checks, because the transaction's rows are written after them."""
        return checks_s

    def wait_until_recorded(self) -> None:
        """Read the reply that `commit` has left pending. Call this before any hook or return."""
        wait = self._wait_for_record
        self._wait_for_record = None
        if wait is not None:
            wait()

    def wait_until_visible(self) -> Outcome | None:
        """Return COMMITTED once every database shows the writes, or ABORTED if one never will.

        Return None if the commit is pending or unknown at the time limit. No hook runs here.
        """
        return self._driver.wait_until_visible() if self._may_commit else Outcome.ABORTED

    def take_callbacks(self) -> DetachedCallbacks:
        """Remove and return the callbacks of the inline participants."""
        return self._driver.take_callbacks()

    def defer(self, callbacks: DetachedCallbacks) -> None:
        """Leave the block's callbacks, and the participants', to the background thread.

        If the transaction cannot commit, end them here as after a rollback.
        """
        pending = self.pending_databases
        self._driver.defer(callbacks, may_commit=self._may_commit)
        hook_runner.warn_if_pending(self.gid, pending)

    def require_whole(self) -> None:
        """Raise OutcomeUnknown if `wait_until_visible` found that a database lost its part."""
        self._driver.require_whole()

    # Planning

    def _plan(self) -> NewTransaction:
        """Return the transaction: the enlisted branches, and then one for each written database."""
        forms = self._forms()
        for member in self._databases.values():
            if not member.is_used:
                member.finish(None)
            elif self.has_branches or member.alias == store().using:
                member.suspend()
        new = self._driver.plan(prepares_all=bool(forms))
        branches = list(new.branches)
        for member in sorted(forms, key=partial(_turn_of, forms)):
            form = forms[member]
            pid = self._written[member].session_pid
            earlier = branches if form is Form.PIVOT else new.branches
            branch = NewBranch(
                seq=len(branches) + 1,
                participant=BLOCK_PARTICIPANT + member.alias,
                node=new.node,
                using=member.alias,
                mode=Mode.SAGA if form is Form.PIVOT else Mode.XA,
                form=form,
                inline=True,
                args={} if pid is None else {SESSION_ARGUMENT: pid},
                after=tuple(before.seq for before in earlier),
                commits_late=form is Form.PREPARE and (member.has_messages or member.stage > 0),
            )
            branches.append(branch)
        protocol = Protocol.LAST_RESOURCE if Form.PIVOT in forms.values() else new.protocol
        return replace(new, protocol=protocol, branches=tuple(branches))

    def _forms(self) -> dict[BlockDatabase, Form]:
        """Return each written database's role in the commit. Raises NotSupportedByStore."""
        refusals.require_shareable(self.name, self._written)
        for alias in (member.alias for member in self._written):
            if not has_table(alias, "concord_barrier"):
                raise refusals.unsupported_error(
                    self.name,
                    alias,
                    f"database {alias!r} lacks Concord's tables. {migrate_advice(alias)}",
                )
        unprepared = [member for member, status in self._written.items() if not status.can_prepare]
        has_row_register = self._options.register == ROW_REGISTER
        forms = dict.fromkeys(self._written, Form.PREPARE)
        for member, status in self._written.items():
            can_decide = member.alias == store().using and status.is_read_committed
            if member in unprepared:
                forms[member] = Form.LAST if can_decide else Form.PIVOT
            elif can_decide and has_row_register and not unprepared and self._may_go_first(member):
                forms[member] = Form.LAST
        return forms

    def _may_go_first(self, member: BlockDatabase) -> bool:
        """Return whether the database may commit before the others, as it does by deciding."""
        if member.has_messages:
            return False
        has_earlier = any(other.stage < member.stage for other in self._written)
        has_earlier |= member.stage > 0 and self._draft.has_participants
        return not has_earlier or commit_order.is_reluctant(member)

    # Committing

    def _commit(self) -> None:
        begin: PendingBegin | None = None
        try:
            begin = self._driver.begin(self._plan())
            self._decide(begin)
        except (*RETRYABLE, OutcomeUnknown) as error:
            self._failure = error
        finally:
            self.is_recorded = begin is not None and begin.result is not None
            for member in self._written:
                if not member.was_ended:
                    deadlines.run_cleanup(member.discard)
        if begin is None or begin.result is None:
            self._driver.abandon()
            return
        if self._is_committed:
            with suppress(CoordinationError, *RETRYABLE):  # `wait_until_visible` goes on trying
                deadlines.run_cleanup(partial(self._apply, begin.new))
        elif self._driver.outcome is not None or self._failure is not None:
            self._driver.abort(f"the block could not commit: {self._failure}")

    def _decide(self, begin: PendingBegin) -> None:
        new = begin.new
        if not self.has_branches:
            begin.send()  # the server works while this process gets ready to prepare
        works = [new.first_attempt(branch) for branch in new.branches if branch.is_of_block]
        if len(works) < len(new.branches):
            self._driver.run_participants(begin)
            works = self._wait_for_participants(works)
        prepared = [work for work in works if work.mode is Mode.XA]
        if prepared:
            for work in prepared:
                breakers.record_success(work)  # its database has just responded
            adopted = {w.seq: AdoptedAttempt(w, self._databases[w.using]) for w in prepared}
            group = BranchGroup(
                gid=self.gid,
                works=prepared,
                begin=begin,
                adopted={**adopted},
                started=self._started,
            )
            group.prepare()
            self._driver.record_status(group.status)
            if self._snapshot is not None:
                self._snapshot = group.snapshot_after_decision(self._snapshot)
        if works and works[-1].form is Form.PIVOT and self._driver.outcome is None:
            last = self._aged(works[-1])
            ballot = adopted_branches.commit_last_resource(last, self._databases[last.using])
            self._driver.record_status(action_runner.record_votes(self.gid, ballot, quorum=None))

    def _wait_for_participants(self, works: Sequence[BranchWork]) -> list[BranchWork]:
        """Return the block's branches once all others have voted yes, and otherwise none."""
        wait_ms = deadlines.cap_ms(2 * VOTE_WAIT_MS) // 2  # leaves time for the reply
        while works and self._driver.outcome is None and not deadlines.is_over():
            for snapshot in store().await_votes(self.gid, own=len(works), wait_ms=wait_ms):
                votes = {branch.vote for branch in snapshot.branches if not branch.is_of_block}
                if snapshot.outcome is not None or Vote.NO in votes:
                    works = []
                elif None not in votes:
                    self._snapshot = snapshot
                    # A nested transaction may have changed the last agent's form.
                    return [replace(w, form=snapshot.branches[w.seq - 1].form) for w in works]
            wait_ms = 0
            waited_s = clock.monotonic() - self._started
            time.sleep(min(VOTE_POLL_MIN_S + waited_s / 10, VOTE_POLL_MAX_S))
        self._driver.wait_decided()
        return []

    def _apply(self, new: NewTransaction) -> None:
        """Finish the branches, in the order of `block_order`."""
        if self._snapshot is not None and self._snapshot.outcome is Outcome.COMMITTED:
            snapshot = self._snapshot
        elif self.has_branches:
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
        results = completion.commit_block(snapshot, prepared)
        self._driver.record_applied(result.seq for result in results if not result.actual.heuristic)
        self._unrecorded = results
        self._record_by = deadlines.cap(math.inf)
        finished = {result.seq for result in results}
        has_ended = all(branch.finished or branch.seq in finished for branch in snapshot.branches)
        if has_ended or not self.has_branches:
            return
        self._start_recording()
        self.wait_until_recorded()
        if len(results) >= len(prepared):
            inline = [branch.seq for branch in new.inline_participants]
            SagaRunner(gid=self.gid, local_seqs=inline, recheck_all=True).advance()

    def _start_recording(self) -> None:
        results = self._unrecorded
        self._unrecorded = ()
        if results:
            self._wait_for_record = completion.start_recording({self.gid: results})

    def _require_committed(self) -> None:
        if self._is_committed:
            return
        for member in self._written:
            if member.refusal is not None:
                raise refusals.with_advice(member.refusal, member.alias)
        if self._driver.outcome is not None:
            self._driver.require_committed()
        label = f"transaction {self.name!r} ({self.gid})"
        reason = str(self._failure or "the coordinator's database did not respond")
        if not self._may_commit:
            raise StoreUnavailable(
                f"{label} was not committed: {reason}", name=self.name, reason=reason
            ) from self._failure
        raise unknown_outcome_error(self.name, self.gid, reason) from self._failure

    @property
    def _is_committed(self) -> bool:
        return self._driver.outcome is Outcome.COMMITTED

    @property
    def _may_commit(self) -> bool:
        """Return False if a database has rolled back: no other process can redo its work."""
        return self._driver.is_sent and all(member.may_be_durable for member in self._written)

    def _aged(self, work: BranchWork) -> BranchWork:
        return work.after_ms(int((clock.monotonic() - self._started) * 1000))


def _turn_of(forms: Mapping[BlockDatabase, Form], member: BlockDatabase) -> tuple[bool, bool, int]:
    return forms[member] is not Form.PREPARE, member.has_messages, member.stage


class _BlockRules(EnlistmentRules):
    """The checks of the participants that join a block."""

    def check_database(self, using: str, what: str) -> None:
        """Allow every database: the branches run when the block ends, on other sessions."""

    def check_remote(self, participant: str) -> None:
        if is_in_worker():
            raise InvalidArgument(
                f"distributed_atomic() would block this Celery worker until {participant!r} has "
                "voted in another task. Use distributed_transaction(wait=False) here.",
                name=participant,
            )

    def check_last_resource(self, enlistment: Enlistment, enlisted: list[Enlistment]) -> None:
        if not enlistment.undoable:
            raise InvalidArgument(
                f"participant {enlistment.participant!r} can be neither prepared nor undone, so it "
                f"cannot join distributed_atomic(). Add database {enlistment.using!r} to the "
                "block, and do the participant's work there.",
                name=enlistment.participant,
            )
