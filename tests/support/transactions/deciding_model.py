"""Visits every state of one commit that one of its three databases decides.

The caller, two recovering processes and a pruner make each choice with `core.deciding`. At any
moment and any number of times, a process may crash, a session may end, a reply may be lost, a
database may fail over, and a request may reach an unrelated database under the same alias.

A reader that knows nothing of Concord may take the locks of the database that `atomic()` names as
soon as they are free, and then reads the other databases without waiting.

A write is visible before the standby has it. The model assumes that:

- a write or a flush is confirmed only once the standby has it;
- a read and its flush use one session, so no failover comes between them;
- the unrelated database has an identity of its own, which a physical copy does not.
"""

from collections import defaultdict, deque
from dataclasses import dataclass, replace
from typing import NamedTuple

from coordination.transactions.core import deciding
from coordination.transactions.core.deciding import BranchState, CommitMember, RecoveryStep
from coordination.transactions.core.types import Outcome

MEMBERS = (
    CommitMember(alias="default", identity="a", stage=1),
    CommitMember(alias="ledger", identity="b"),
    CommitMember(alias="jobs", identity="c"),
)
NAMED = "default"
DECIDER = 0
BRANCHES = (1, 2)
UNRELATED = 3

OPEN = "open"
COMMIT_SENT = "commit sent"
PREPARED = "prepared"
COMMITTED = "committed"
ROLLED_BACK = "rolled back"

TORN = "a database has committed, and another has rolled back or may do so"
EARLY_MESSAGE = "the messages are visible before all rows are durable"
EARLY_UNLOCK = "a reader gets the named database's locks, and misses rows in another"
WRONG_OUTCOME = "a process acts on an outcome that may not hold"
LOST_DECISION = "the decision is pruned while a branch may be prepared"
LATE_COMMIT = "the caller commits after its deadline"
STUCK = "a branch stays prepared forever"
NEVER_COMMITS = "no run commits everywhere and prunes the decision"


class Violation(Exception):
    """A broken guarantee. Its note lists the shortest run that leads to it."""


class Server(NamedTuple):
    work: str = ROLLED_BACK
    record: Outcome | None = None


class Process(NamedTuple):
    step: str = "idle"
    outcome: Outcome | None = None
    seen: tuple[BranchState, ...] = ()
    """The states that it has read, in the order of `BRANCHES`."""
    target: int = DECIDER


IDLE = Process()
FINISHED = (Server(), Server(COMMITTED, Outcome.COMMITTED))


class State(NamedTuple):
    primaries: tuple[Server, ...] = (Server(OPEN), Server(OPEN), Server(OPEN), Server())
    standbys: tuple[Server, ...] = (Server(),) * 4
    caller: Process = Process("prepare")
    recoverers: tuple[Process, ...] = (IDLE, IDLE)
    pruner: Process = IDLE
    was_late: bool = False

    def write(self, database, work, record=None):
        return self._replace(primaries=_with(self.primaries, database, Server(work, record)))

    def is_durable(self, database):
        return self.primaries[database] == self.standbys[database]

    def has_confirmed(self, database, work):
        return self.primaries[database].work == self.standbys[database].work == work


@dataclass(kw_only=True)
class Model:
    """The flags stand for the rules that are kept by SQL, not by a pure function."""

    unable: tuple[str, ...] = ()
    messages_in: str | None = NAMED
    outages: bool = False
    """Whether a block may need a branch while the databases before it are unreachable."""
    abort_waits_for_caller: bool = True
    decision_is_write_once: bool = True
    recovery_flushes_branches: bool = True
    pruner_flushes_branches: bool = True

    def __post_init__(self):
        members = [replace(each, has_messages=each.alias == self.messages_in) for each in MEMBERS]
        self.members = deciding.in_commit_order(members, unable=self.unable)

    def check(self):
        """Return all reachable states, or raise Violation."""
        origins = {State(): None}
        predecessors = defaultdict(list)
        queue = deque(origins)
        while queue:
            state = queue.popleft()
            if problem := self._problem(state):
                raise _violation(problem, state, origins)
            for action, following in self._steps(state):
                predecessors[following].append(state)
                if following not in origins:
                    origins[following] = (action, state)
                    queue.append(following)
        _check_progress(origins, predecessors)
        return origins.keys()

    def _problem(self, state):
        works = [server.work for server in state.primaries[:UNRELATED]]
        durable = [server.work for server in state.standbys[:UNRELATED]]
        if COMMITTED in works and ROLLED_BACK in works + durable[1:]:
            return TORN
        for database, member in enumerate(self.members):
            is_visible = member.has_messages and works[database] == COMMITTED
            if is_visible and set(_with(durable, database, COMMITTED)) != {COMMITTED}:
                return EARLY_MESSAGE
            if member.alias == NAMED and works[database] == COMMITTED and not self.outages:
                shown = zip(_with(durable, database, COMMITTED), self.members, strict=True)
                if any(work != COMMITTED and not other.has_messages for work, other in shown):
                    return EARLY_UNLOCK
        if state.primaries[DECIDER] == Server(COMMITTED) and PREPARED in durable:
            return LOST_DECISION
        for process in (state.caller, *state.recoverers):
            if process.outcome is Outcome.COMMITTED and durable[DECIDER] != COMMITTED:
                return WRONG_OUTCOME
            # After pruning, a slow process may write an abort. It finds no branch to roll back.
            is_too_slow = set(durable) == {COMMITTED} and process is not state.caller
            if process.outcome is Outcome.ABORTED and COMMITTED in works and not is_too_slow:
                return WRONG_OUTCOME
        return LATE_COMMIT if state.was_late else None

    def _steps(self, state):
        for database, member in enumerate(self.members):
            for action, after in self._database_steps(state, database):
                yield (member.alias, action), after
        for action, after, caller in _or_crash(self._caller_steps, state, state.caller):
            yield ("the caller", action), after._replace(caller=caller)
        for action, after, pruner in _or_crash(self._pruner_steps, state, state.pruner):
            yield ("the pruner", action), after._replace(pruner=pruner)
        for own, other in dict.fromkeys([state.recoverers, state.recoverers[::-1]]):
            for action, after, process in _or_crash(self._recovery_steps, state, own):
                recoverers = tuple(sorted([process, other], key=hash))  # they are interchangeable
                yield ("a recovering process", action), after._replace(recoverers=recoverers)

    def _database_steps(self, state, database):
        """A request may arrive long after its sender has given up."""
        primary = state.primaries[database]
        can_prepare = database != DECIDER and self.members[database].alias not in self.unable
        if primary.work == OPEN and can_prepare:
            yield "prepares", state.write(database, PREPARED)
        if primary.work == COMMIT_SENT:
            yield "commits", state.write(database, COMMITTED, Outcome.COMMITTED)
        if primary.work in (OPEN, COMMIT_SENT):
            yield "ends the caller's session", state.write(database, ROLLED_BACK, primary.record)
            primary = primary._replace(work=ROLLED_BACK)
        if primary != state.standbys[database]:
            yield "replicates", state._replace(standbys=_with(state.standbys, database, primary))
            yield "fails over", state.write(database, *state.standbys[database])

    def _caller_steps(self, state, caller):
        if caller.step == "prepare":
            yield from self._send_commit(state)
        if caller.step == "commit" and state.has_confirmed(DECIDER, COMMITTED):
            yield "learns of the commit", state, Process("finish", Outcome.COMMITTED)
        if caller.step in ("prepare", "commit"):
            # Without an outcome, it goes on as one of the recovering processes.
            outcome = deciding.outcome_after_failure(may_have_sent_commit=caller.step == "commit")
            if outcome is not None:
                yield "gets no reply", state, Process("finish", outcome)
        if caller.step == "finish":
            yield from self._finish_steps(state, caller)

    def _send_commit(self, state):
        decider = state.primaries[DECIDER]
        if decider.work == OPEN:
            state = state.write(DECIDER, COMMIT_SENT, decider.record)
        unprepared = sum(not state.has_confirmed(branch, PREPARED) for branch in BRANCHES)
        for is_late in (False, True):
            if deciding.may_decide_commit(unprepared=unprepared, is_late=is_late):
                yield "sends COMMIT", state._replace(was_late=is_late), Process("commit")

    def _recovery_steps(self, state, process):
        if process.step == "finish":
            yield from self._finish_steps(state, process)
        elif process.step == "abort":
            work, record = state.primaries[process.target]
            is_locked = work in (OPEN, COMMIT_SENT) and self.abort_waits_for_caller
            is_decided = record is not None and self.decision_is_write_once
            if not is_locked and not is_decided:
                yield "writes an abort", state.write(process.target, work, Outcome.ABORTED), IDLE
        else:
            yield from self._read_decision(state, DECIDER)
            yield from self._read_decision(state, UNRELATED)

    def _read_decision(self, state, database):
        stored = state.primaries[database].record
        is_named = database == DECIDER
        step = deciding.next_recovery_step(
            stored,
            is_durable=not is_named or stored == state.standbys[database].record,
            is_named_database=is_named,
        )
        # FLUSH waits for the step "replicates".
        if step is RecoveryStep.OBEY:
            yield "reads the decision", state, Process("finish", stored or Outcome.ABORTED)
        elif step is RecoveryStep.WRITE_ABORT:
            yield "finds no decision", state, Process("abort", target=database)

    def _finish_steps(self, state, process):
        outcome = process.outcome
        known = dict.fromkeys(BRANCHES, BranchState.UNKNOWN)
        known.update(zip(BRANCHES, process.seen, strict=False))
        for branch in BRANCHES:
            is_due = deciding.may_finish(
                outcome,
                self.members[branch],
                branches=[(self.members[other], known[other]) for other in BRANCHES],
                may_overtake=self.outages,
            )
            if is_due and state.primaries[branch].work == PREPARED:
                if outcome is Outcome.COMMITTED:
                    yield "commits a branch", state.write(branch, COMMITTED, outcome), process
                else:
                    yield "rolls a branch back", state.write(branch, ROLLED_BACK), process
        if outcome is Outcome.COMMITTED and not process.seen:
            for seen in _readings(state, BRANCHES[0], flushes=self.recovery_flushes_branches):
                yield "reads a branch", state, process._replace(seen=(seen,))

    def _pruner_steps(self, state, pruner):
        work, record = state.primaries[DECIDER]
        if pruner.step == "delete":
            yield "deletes the decision", state.write(DECIDER, work), IDLE
        elif pruner.step == "list":
            branch = BRANCHES[len(pruner.seen)]
            for reading in _readings(state, branch, flushes=self.pruner_flushes_branches):
                seen = (*pruner.seen, reading)
                if len(seen) < len(BRANCHES):
                    yield "reads a branch", state, pruner._replace(seen=seen)
                elif deciding.may_prune(pruner.outcome, seen):
                    yield "reads the last branch", state, Process("delete")
        elif record is not None and state.caller == IDLE:  # retention outlasts the deadline
            yield "finds an expired decision", state, Process("list", record)


def _readings(state, branch, *, flushes):
    """Yield each state that a process may read under the branch's alias."""
    for database in (branch, UNRELATED):
        work = state.primaries[database].work
        if work != COMMITTED or state.is_durable(database) or not flushes:
            yield deciding.branch_state(
                is_prepared=work == PREPARED,
                has_record=work == COMMITTED,
                is_named_database=database == branch,
            )


def _or_crash(steps, state, process):
    yield from steps(state, process)
    if process != IDLE:
        yield "crashes or loses a reply", state, IDLE


def _check_progress(origins, predecessors):
    pending = [state for state in origins if _is_finished(state)]
    if not any(state.standbys[DECIDER] == Server(COMMITTED) for state in pending):
        raise Violation(NEVER_COMMITS)
    can_finish = set(pending)
    while pending:
        found = set(predecessors[pending.pop()]) - can_finish
        can_finish |= found
        pending += found
    for state in origins:
        if state not in can_finish:
            raise _violation(STUCK, state, origins)


def _is_finished(state):
    return all(state.primaries[each] in FINISHED and state.is_durable(each) for each in BRANCHES)


def _violation(problem, state, origins):
    lines = [repr(state)]
    while origins[state] is not None:
        action, state = origins[state]
        lines.append(" ".join(action))
    violation = Violation(problem)
    violation.add_note("\n".join(reversed(lines)))
    return violation


def _with(items, index, item):
    return (*items[:index], item, *items[index + 1 :])
