"""The invariants of every state, every move and the final state."""

from coordination.transactions.core.state_machines import LocalState
from coordination.transactions.core.types import ActualOutcome, Outcome, Vote
from tests.support.verification.modelcheck.rules import Rules, rows
from tests.support.verification.modelcheck.world import CONTINUE, Branch, Kind, State

IN_FAVOUR = (Vote.YES, Vote.READ_ONLY)
AT_WORK = (LocalState.PREPARED, LocalState.DONE)


def broken_in(state: State) -> str | None:
    """Return the first invariant that a state violates."""
    if state.reported and state.reported != state.outcome:
        return f"reported {state.reported} while the register says {state.outcome or 'nothing'}"
    if not state.outcome and (CONTINUE in state.proposals or state.then == "done"):
        return "continued before the decision"
    fault = _disagreement(state) or _disorder(state)
    if fault is not None:
        return fault
    for index, branch in enumerate(state.branches):
        fault = _broken_by(branch, state.outcome)
        if fault is not None:
            return f"branch {index + 1}: {fault}"
    return None


def _disagreement(state: State) -> str | None:
    if state.outcome == Outcome.COMMITTED:
        voting = (b for b in state.branches if b.kind is not Kind.FORWARD)
        if any(branch.vote not in IN_FAVOUR for branch in voting):
            return "committed without every vote"
        if any(b.vote == Vote.YES and b.local is LocalState.TOMBSTONE for b in state.branches):
            return "a branch is aborted although the outcome is committed"
        return None
    for branch in state.branches:
        # A one-phase branch commits before the outcome is written.
        early = branch.kind is Kind.ONE_PHASE and not state.outcome
        if branch.local is LocalState.COMMITTED and not early:
            return f"a branch is committed although the outcome is {state.outcome or 'open'}"
    return None


def _disorder(state: State) -> str | None:
    """Return how a saga step ran or was compensated out of order, or None."""
    for index, branch in enumerate(state.branches):
        if branch.after is None:
            return None
        if branch.kind is Kind.PIVOT and branch.local is LocalState.DONE and _aborted(state):
            return "aborted although the pivot has acted"
        behind = [other for other in state.branches if index + 1 in (other.after or ())]
        # Prepared xa work that the orphan sweep finds was never visible.
        seen = [b for b in behind if b.local in AT_WORK and b.kind is not Kind.XA]
        if branch.undone and seen:
            return f"branch {index + 1} is compensated before its successors"
        before = [state.branches[seq - 1] for seq in branch.after]
        if branch.local in AT_WORK and branch.kind is Kind.FORWARD:
            if state.outcome != Outcome.COMMITTED or not all(b.actual for b in before):
                return f"branch {index + 1} after the pivot ran too early"
        elif branch.local in AT_WORK and any(b.vote not in IN_FAVOUR for b in before):
            return f"branch {index + 1} ran before its predecessors had voted"
    return None


def _aborted(state: State) -> bool:
    return state.outcome == Outcome.ABORTED


def _broken_by(branch: Branch, outcome: str) -> str | None:
    if branch.fault:
        return branch.fault
    if branch.actual and ActualOutcome(branch.actual).heuristic:
        return f"finished as {branch.actual} without manual intervention"
    durable = (LocalState.PREPARED, LocalState.COMMITTED, LocalState.DONE)
    if branch.vote == Vote.YES and outcome != Outcome.ABORTED and branch.local not in durable:
        return "voted yes without durable work"
    if branch.actual == ActualOutcome.ABORTED and branch.local is LocalState.DONE:
        return "ended as aborted, but its action was not compensated"
    if (branch.local in (LocalState.COMMITTED, LocalState.DONE)) != (branch.applied == 1):
        return f"its work was applied {branch.applied} times and is {branch.local}"
    return None


def broken_by(before: State, after: State) -> str | None:
    """Return the first invariant that a move violates. Both states order their branches alike."""
    if before.outcome and after.outcome != before.outcome:
        return f"the register went from {before.outcome} to {after.outcome or 'nothing'}"
    for index, (old, new) in enumerate(
        zip(rows(before.branches), rows(after.branches), strict=True)
    ):
        for what, was, is_now in zip(("vote", "result"), old[1:], new[1:], strict=True):
            if was and was != is_now:
                return f"branch {index + 1}: its {what} went from {was} to {is_now or 'nothing'}"
    return None


def ended_well(state: State) -> bool:
    """Return whether the transaction is in the final state that it must eventually reach."""
    row_ended = bool(state.outcome) and all(branch.actual for branch in state.branches)
    quiet = not any(branch.running for branch in state.branches) and state.caller is None
    clean = all(branch.local is not LocalState.PREPARED for branch in state.branches)
    return row_ended and quiet and clean and state.then != "due"


def uncoupled(rules: Rules, state: State) -> bool:
    """Return whether the branches are independent from here on, because the outcome is final."""
    return bool(rules.frozen and not rules.ordered and state.outcome and state.caller is None)
