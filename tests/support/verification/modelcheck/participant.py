"""The atomic steps of a branch in its own database.

Running the participant's code is one step. An advisory lock or a row lock rejects every other
attempt in the meantime, which is equivalent to a lost message.
"""

from collections.abc import Iterator
from typing import NamedTuple

from coordination.transactions.core.state_machines import LocalState
from coordination.transactions.core.types import ActualOutcome, Mode, Outcome, Vote
from tests.support.verification.modelcheck.rules import Rules
from tests.support.verification.modelcheck.world import At, Branch, Handler, Kind

BODY_AFTER_TOMBSTONE = "its body ran after the tombstone"
APPLIED_TWICE = "its work was applied twice"


class Answer(NamedTuple):
    """A description of a step, the resulting branch, and its handler's next step (None if done)."""

    words: str
    branch: Branch
    then: Handler | None


def ballot(kind: str) -> Handler:
    return Handler(At.ANSWERED, kind)


def answers(rules: Rules, branch: Branch) -> Iterator[Answer]:
    """Yield each way in which a claimed branch can vote."""
    by_kind = {
        Kind.XA: _xa,
        Kind.TCC: _tcc,
        Kind.SAGA: _tcc,
        Kind.PIVOT: _pivot,
        Kind.FORWARD: _tcc,
        Kind.ONE_PHASE: _one_phase,
    }
    yield from by_kind[branch.kind](rules, branch)


def _xa(rules: Rules, branch: Branch) -> Iterator[Answer]:
    found = {Vote.YES: "yes", Vote.NO: "no, aborted", Vote.READ_ONLY: "read only"}
    for body in Vote:
        if branch.local is LocalState.IDLE and body is Vote.YES and not rules.prepares_before_vote:
            yield Answer("body says yes, prepares later", branch, ballot("yes"))
            continue
        after, vote = _body(rules, branch, body)
        yield Answer(_describe(branch, body), after, ballot(found[vote]))
    prepared = branch.local is LocalState.PREPARED
    yield Answer("is late", branch, ballot("yes" if prepared else "no"))
    yield from _given_up(rules, branch)
    yield Answer("does not know the participant", branch, ballot("no, aborted"))


def _tcc(rules: Rules, branch: Branch) -> Iterator[Answer]:
    for body in (Vote.YES, Vote.NO):
        after, vote = _body(rules, branch, body)
        refused = branch.local is LocalState.IDLE and rules.tombstone_before_no
        no = Handler(At.REFUSED) if refused else ballot("no, aborted")
        yield Answer(_describe(branch, body), after, ballot("yes") if vote is Vote.YES else no)
    yield Answer("is late", branch, ballot("no"))
    yield from _given_up(rules, branch)
    if not rules.knows_participant:
        yield Answer("does not know the participant", branch, ballot("no, aborted"))


def _pivot(rules: Rules, branch: Branch) -> Iterator[Answer]:
    """Like `_tcc`, but a no is only allowed once the action certainly did not run."""
    for answer in _tcc(rules, branch):
        late = answer.words == "is late" and rules.looks_before_no
        yield answer._replace(then=Handler(At.REFUSED)) if late else answer


def _one_phase(rules: Rules, branch: Branch) -> Iterator[Answer]:
    refused = branch.local is LocalState.IDLE and rules.tombstone_before_no
    for body in Vote:
        after, vote = _body(rules, branch, body)
        words = _describe(branch, body)
        if vote is Vote.YES:
            committed = _committed(rules, after)
            yield Answer(f"{words}, commits", committed, ballot("yes, committed"))
            yield Answer(f"{words}, commits with signatures", committed, ballot("yes"))
        elif vote is Vote.READ_ONLY:
            yield Answer(words, after, ballot("read only"))
        else:
            yield Answer(words, after, Handler(At.REFUSED) if refused else ballot("no, aborted"))
    yield Answer("is late", branch, Handler(At.REFUSED))
    yield from _given_up(rules, branch)
    if not rules.knows_participant:
        yield Answer("does not know the participant", branch, ballot("no, aborted"))


def last_answers(rules: Rules, branch: Branch) -> Iterator[tuple[str, Branch, str]]:
    """Yield the possible results of the branch that votes last, together with the outcome.

    Each is a description, the branch's state if it commits, and its vote.
    """
    if branch.local is not LocalState.IDLE:
        return  # an earlier attempt has decided, or a tombstone refuses it
    for body in Vote:
        after, vote = _body(rules, branch, body)
        if vote is Vote.YES:
            committed = _committed(rules, after)
            yield "body says yes, commits", committed, "yes, committed"
            yield "body says yes, commits with signatures", committed, "yes"
        else:
            ballots = {Vote.NO: "no, aborted", Vote.READ_ONLY: "read only"}
            yield _describe(branch, body), after, ballots[vote]


def tombstone_step(rules: Rules, branch: Branch) -> Answer:
    """Write the tombstone after a no, or find the work of another attempt."""
    if branch.local in (LocalState.PREPARED, LocalState.DONE):
        return Answer("finds it reserved", branch, ballot("yes"))
    after, actual = rules.finish(branch.local, Outcome.ABORTED, branch.kind)
    if actual is ActualOutcome.HEURISTIC_COMMIT:
        return Answer("finds its witness", branch, ballot("yes"))
    return Answer(
        "tombstone", branch._replace(local=after, has_tombstone=True), ballot("no, aborted")
    )


def _given_up(rules: Rules, branch: Branch) -> Iterator[Answer]:
    """Vote no after too many attempts, unless an earlier attempt left its work."""
    words = "gives up after too many attempts"
    if rules.gives_up and rules.looks_before_no:
        found = tombstone_step(rules, branch)
        yield found._replace(words=f"{words}, {found.words}")
    elif rules.gives_up:
        yield Answer(words, branch, ballot("no"))


def endings(rules: Rules, branch: Branch, outcome: Outcome, *, orphan: bool) -> Answer:
    """Finish the branch, or roll back an xa branch whose tombstone is the next step."""
    two_steps = branch.kind.mode is Mode.XA and branch.local is LocalState.PREPARED
    if outcome is Outcome.ABORTED and two_steps:
        then = At.ORPHAN_ROLLED_BACK if orphan else At.ROLLED_BACK
        return Answer("rolled back", branch._replace(local=LocalState.IDLE), Handler(then))
    after, actual = _finished(rules, branch, outcome)
    return Answer(f"{outcome} in its database", after, None if orphan else _ended(actual))


def tombstone_after_rollback(rules: Rules, branch: Branch, *, orphan: bool) -> Answer:
    """Mark a rolled-back xa branch as aborted, which is the second step of its abort."""
    if branch.local is LocalState.PREPARED:
        return Answer("is busy again", branch, None)
    after, _ = _finished(rules, branch, Outcome.ABORTED)
    return Answer("tombstone", after, None if orphan else _ended(ActualOutcome.ABORTED))


def _ended(actual: ActualOutcome) -> Handler:
    return Handler(At.ENDED, actual)


def _finished(rules: Rules, branch: Branch, outcome: Outcome) -> tuple[Branch, ActualOutcome]:
    local, actual = rules.finish(branch.local, outcome, branch.kind)
    if local is LocalState.COMMITTED and branch.local is not LocalState.COMMITTED:
        return _applied(branch), actual
    if local is LocalState.DONE and branch.local is not LocalState.DONE:
        return _acted(branch), actual
    buried = branch.has_tombstone or local is LocalState.TOMBSTONE
    empty = branch.local is LocalState.IDLE
    if branch.local is LocalState.DONE and local is LocalState.TOMBSTONE:
        branch = branch._replace(applied=0, undone=True)
    if local is LocalState.TOMBSTONE and not (
        rules.writes_tombstone and (rules.tombstone_on_empty_compensation or not empty)
    ):
        local = LocalState.IDLE
    return branch._replace(local=local, has_tombstone=buried), actual


def _body(rules: Rules, branch: Branch, body: Vote) -> tuple[Branch, Vote]:
    local, vote = rules.prepare(branch.local, body, branch.kind)
    if local is LocalState.DONE and branch.local is not LocalState.DONE:
        return _acted(branch), vote
    ran = branch.local is LocalState.IDLE or local is not branch.local
    fault = BODY_AFTER_TOMBSTONE if ran and branch.has_tombstone else branch.fault
    return branch._replace(local=local, fault=fault), vote


def _acted(branch: Branch) -> Branch:
    """Apply a saga step's action, which is visible at once."""
    fault = branch.fault
    if branch.has_tombstone:
        fault = BODY_AFTER_TOMBSTONE
    elif branch.applied:
        fault = APPLIED_TWICE
    return branch._replace(local=LocalState.DONE, applied=branch.applied + 1, fault=fault)


def _committed(rules: Rules, branch: Branch) -> Branch:
    if branch.local is LocalState.COMMITTED:
        return branch
    local, _ = rules.finish(branch.local, Outcome.COMMITTED, branch.kind)
    assert local is LocalState.COMMITTED
    return _applied(branch)


def _applied(branch: Branch) -> Branch:
    fault = APPLIED_TWICE if branch.applied else branch.fault
    return branch._replace(local=LocalState.COMMITTED, applied=branch.applied + 1, fault=fault)


def _describe(branch: Branch, body: Vote) -> str:
    if branch.local is LocalState.IDLE:
        return f"body says {body}"
    return f"finds it {branch.local}"
