"""The correctness rules that the simulator checks for each simulated distributed transaction.

Some must hold after every step, and others only when the run has ended.
"""

from collections.abc import Mapping, Sequence

from coordination.transactions.core.state_machines import LocalState
from coordination.transactions.core.types import ActualOutcome, Outcome, Vote
from coordination.transactions.simulator.engine.branch import SimulatedBranch
from coordination.transactions.simulator.engine.broker import CONTINUATION
from coordination.transactions.simulator.engine.transition_cache import RowFacts

IN_FAVOUR = (Vote.YES, Vote.READ_ONLY)
DURABLE = (LocalState.PREPARED, LocalState.COMMITTED)


def state_violation(facts: RowFacts | None, branches: Sequence[SimulatedBranch]) -> str | None:
    """Return the first invariant that the transaction's state violates, or None.

    `facts` is None before the transaction's rows exist.
    """
    outcome = None if facts is None else facts.outcome
    if facts is not None and outcome is Outcome.COMMITTED:
        if any(vote not in IN_FAVOUR for vote in facts.votes):
            return "the transaction committed without every vote"
    else:
        for branch in branches:
            early = branch.commits_alone and outcome is None
            if branch.local is LocalState.COMMITTED and not early and not branch.finished_manually:
                return f"{branch.label} is committed although the outcome is {outcome or 'open'}"
    for branch in branches:
        violation = branch.violation or _branch_violation(branch, facts)
        if violation is not None:
            return f"{branch.label}: {violation}"
    return None


def _branch_violation(branch: SimulatedBranch, facts: RowFacts | None) -> str | None:
    if (branch.local is LocalState.COMMITTED) != (branch.applied == 1):
        return f"the participant's work was applied {branch.applied} times and is {branch.local}"
    if facts is None:
        return (
            "the branch is prepared before the coordinator's rows are durable"
            if branch.local in DURABLE
            else None
        )
    vote, actual = facts.votes[branch.seq - 1], facts.actuals[branch.seq - 1]
    if branch.finished_manually:
        return None
    if actual is not None and actual.heuristic:
        return f"the branch finished as {actual} without manual intervention"
    if vote is Vote.YES and facts.outcome is not Outcome.ABORTED and branch.local not in DURABLE:
        return "the participant voted yes without durable work"
    if actual is ActualOutcome.COMMITTED and branch.local is not LocalState.COMMITTED:
        return f"the branch is recorded as committed, but is {branch.local}"
    return None


def final_violation(
    facts: RowFacts,
    branches: Sequence[SimulatedBranch],
    started: Mapping[int, int],
    *,
    continues: bool,
) -> str | None:
    """Return the first invariant that a finished transaction violates, or None.

    The simulated account balances must add up, and follow-up tasks must have been sent. If an
    operator manually committed or rolled back a branch against the decision, that must be recorded.

    `started` counts how often each follow-up task was sent. Its keys are branch numbers, and
    CONTINUATION for the transaction's own `then=` task, which is expected if `continues`.
    """
    intervened = [branch for branch in branches if branch.finished_manually]
    for branch in intervened:
        actual = facts.actuals[branch.seq - 1]
        committed = branch.local is LocalState.COMMITTED
        differs = committed != (facts.outcome is Outcome.COMMITTED)
        # If one attempt voted no while another prepared, the prepared work is an orphan.
        orphan = branch.was_orphan or facts.votes[branch.seq - 1] is Vote.NO
        if differs and not orphan and (actual is None or not actual.heuristic):
            return (
                f"{branch.label} was manually finished against the outcome, which is not recorded"
            )
    moved = sum(branch.amount * branch.applied for branch in branches)
    if moved and not intervened:
        return f"the simulated account balances are off by {moved}"
    if continues and not started.get(CONTINUATION):
        return "the continuation was not started"
    for branch in branches:
        committed = branch.local is LocalState.COMMITTED
        if (
            branch.has_after_commit_task
            and not branch.finished_manually
            and committed != (started.get(branch.seq, 0) > 0)
        ):
            return f"{branch.label} is {branch.local}, but its after-commit task was " + (
                "not started" if committed else "started"
            )
    return None
