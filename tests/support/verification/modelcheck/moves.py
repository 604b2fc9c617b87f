"""The atomic moves of the model: deliveries, handler steps, coordinators, the caller and crashes.

Messages and proposals stay in flight once sent. Loss, delay, reordering, duplicates, stale
snapshots and extra coordinators therefore need no moves of their own. Each is a choice of when and
how often something in flight is delivered.
"""

from collections.abc import Iterator
from typing import NamedTuple

from coordination.transactions.core.state_machines import LocalState
from coordination.transactions.core.types import ActualOutcome, BranchResult, Outcome, Vote
from tests.support.verification.modelcheck import participant
from tests.support.verification.modelcheck.rules import BALLOTS, Rules, with_row
from tests.support.verification.modelcheck.world import (
    CONTINUE,
    FINISH,
    PREPARE,
    At,
    Bounds,
    Branch,
    Caller,
    Handler,
    Kind,
    State,
    replaced,
)


class Move(NamedTuple):
    """An actor, its action and the resulting state."""

    who: str
    what: str
    state: State

    def __str__(self) -> str:
        return f"{self.who}: {self.what}"


Step = tuple[str, Branch]
"""An action at a single branch, and the resulting branch."""


def all_moves(rules: Rules, bounds: Bounds, state: State) -> Iterator[Move]:
    """Yield every move, including faults."""
    for index, branch in enumerate(state.branches):
        for what, after in local_steps(rules, bounds, branch, state.outcome):
            yield Move(f"branch {index + 1}", what, replaced(state, index, after))
    yield from joint_moves(rules, state)


def local_steps(rules: Rules, bounds: Bounds, branch: Branch, outcome: str) -> Iterator[Step]:
    """Yield the steps of one branch that do not change the coordinator's database."""
    if len(branch.running) < bounds.handlers:
        yield from _deliveries(rules, branch, outcome)
    for place in _places(branch):
        yield from _own_moves(rules, branch, place)
        yield from _faults(branch, place)
    if not rules.waits_for_register and branch.local is LocalState.PREPARED:
        yield "rolls back on its own", branch._replace(local=LocalState.IDLE)


def joint_moves(rules: Rules, state: State) -> Iterator[Move]:
    """Yield the moves that use the coordinator's database, and all of the caller's moves."""
    for index, branch in enumerate(state.branches):
        for place in _places(branch):
            yield from _joint_handler_moves(rules, state, index, place)
    yield from proposal_moves(rules, state)
    if state.caller is not None:
        yield from caller_moves(rules, state)
        yield Move("caller", "crashes", state._replace(caller=None))


def in_flight(rules: Rules, state: State) -> State:
    """Return the state after adding every message that a coordinator would now send."""
    demanded, proposals = rules.demands(state)
    if not proposals.issubset(state.proposals):
        state = state._replace(proposals=tuple(sorted(proposals.union(state.proposals))))
    for index, branch in enumerate(state.branches):
        more = demanded[index]
        if rules.sends_last_early and branch.kind is Kind.LAST:
            more += PREPARE
        if more and not set(more) <= set(branch.sent):
            sent = "".join(sorted({*branch.sent, *more}))
            state = replaced(state, index, branch._replace(sent=sent))
    return state


def _places(branch: Branch) -> Iterator[int]:
    """Yield the positions of the distinct handlers."""
    for place, handler in enumerate(branch.running):
        if place == 0 or branch.running[place - 1] != handler:
            yield place


def _deliveries(rules: Rules, branch: Branch, outcome: str) -> Iterator[Step]:
    for message in branch.sent:
        overtaken = rules.ends_overtaken and bool(outcome) and message == PREPARE
        handler = claimed(branch, outcome, FINISH if overtaken else message)
        if handler is not None:
            words = {PREPARE: "prepare", FINISH: "finish"}.get(message, f"finish {message}")
            yield f"{words} delivered, {_words(handler)}", begun(branch, handler)
    if rules.orphan_sweep and orphaned(branch, outcome):
        yield "found by the orphan sweep", begun(branch, Handler(At.ORPHAN, outcome))


def claimed(branch: Branch, outcome: str, message: str) -> Handler | None:
    """Return a handler's next step after it has read the rows, or None."""
    if message not in (PREPARE, FINISH):
        return Handler(At.ENDING, Outcome.COMMITTED if message == "C" else Outcome.ABORTED)
    if branch.actual:
        return None
    if outcome and branch.after is not None and message == PREPARE:
        return None  # a saga step is only finished in order
    if outcome:
        return Handler(At.ENDING, outcome)
    return Handler(At.CLAIMED) if message == PREPARE and not branch.vote else None


def orphaned(branch: Branch, outcome: str) -> bool:
    """Return whether the branch is still prepared although its row says that it finished."""
    prepared = branch.local is LocalState.PREPARED and branch.kind is Kind.XA
    return prepared and bool(outcome) and bool(branch.actual)


def begun(branch: Branch, handler: Handler) -> Branch:
    """Return the branch with one more running message handler."""
    return branch._replace(running=tuple(sorted((*branch.running, handler))))


def _start(state: State, index: int, handler: Handler) -> State:
    return replaced(state, index, begun(state.branches[index], handler))


def _moved(branch: Branch, place: int, then: Handler | None) -> Branch:
    rest = branch.running[:place] + branch.running[place + 1 :]
    return branch._replace(running=tuple(sorted((*rest, then))) if then is not None else rest)


def handler_moves(rules: Rules, state: State, index: int, place: int) -> Iterator[Move]:
    """Yield each possible result of one handler's next step."""
    for what, after in _own_moves(rules, state.branches[index], place):
        yield Move(f"branch {index + 1}", what, replaced(state, index, after))
    yield from _joint_handler_moves(rules, state, index, place)


def _own_moves(rules: Rules, branch: Branch, place: int) -> Iterator[Step]:
    at, holds = branch.running[place]
    for answer in _own_steps(rules, branch, at, holds):
        yield f"{answer.words}{_then(answer.then)}", _moved(answer.branch, place, answer.then)


def _own_steps(rules: Rules, branch: Branch, at: At, holds: str) -> Iterator[participant.Answer]:
    if at is At.CLAIMED and branch.kind is Kind.LAST:
        # The remaining work runs in the coordinator's database, so `joint_moves` yields it.
        if branch.local is not LocalState.IDLE:
            yield participant.Answer("was answered by an earlier attempt", branch, None)
    elif at is At.CLAIMED:
        yield from participant.answers(rules, branch)
    elif at is At.REFUSED:
        yield participant.tombstone_step(rules, branch)
    elif at is At.ENDING and not rules.finishes_before_ack:
        yield participant.Answer("not finished yet", branch, Handler(At.ENDED, holds))
    elif at in (At.ENDING, At.ORPHAN):
        yield participant.endings(rules, branch, Outcome(holds), orphan=at is At.ORPHAN)
    elif at in (At.ROLLED_BACK, At.ORPHAN_ROLLED_BACK):
        orphan = at is At.ORPHAN_ROLLED_BACK
        yield participant.tombstone_after_rollback(rules, branch, orphan=orphan)


def _joint_handler_moves(rules: Rules, state: State, index: int, place: int) -> Iterator[Move]:
    who, branch = f"branch {index + 1}", state.branches[index]
    at, holds = branch.running[place]
    if at is At.ANSWERED:
        yield Move(who, f"votes {holds}", _cast(rules, state, index, place))
    elif at is At.ENDED:
        after = replaced(state, index, _moved(branch, place, None))
        row = rules.results(after, BranchResult(seq=index + 1, actual=ActualOutcome(holds)))
        after = with_row(after, row)
        if not rules.finishes_before_ack:
            after = _start(after, index, Handler(At.ORPHAN, state.outcome))
        yield Move(who, f"{holds} recorded", after)
    elif at is At.CLAIMED and branch.kind is Kind.LAST:
        yield from _last_moves(rules, state, index, place)


def _faults(branch: Branch, place: int) -> Iterator[Step]:
    handler = branch.running[place]
    yield f"crash of the handler {_words(handler)}", _moved(branch, place, None)
    if handler.at is At.ANSWERED:
        again = _moved(branch, place, Handler(At.CLAIMED))
        yield "a reply is lost, the same work again", again
    elif handler.at is At.CLAIMED and branch.kind is Kind.LAST:
        yield "is late", _moved(branch, place, None)


def _cast(rules: Rules, state: State, index: int, place: int) -> State:
    branch = state.branches[index]
    kind = branch.running[place].holds
    row = rules.votes(state, ((index, kind),))
    assert row is not None, "only last agents are refused, and they vote in their own commit"
    after = with_row(replaced(state, index, _moved(branch, place, None)), row)
    return _follow(rules, state, after, ((index, kind),))


def _follow(
    rules: Rules, before: State, after: State, ballots: tuple[tuple[int, str], ...]
) -> State:
    """Continue after recording votes: report the outcome, then finish the voting branches."""
    after = _report_outcome(rules, before, after)
    if after.outcome and not rules.ordered:
        for index, kind in ballots:
            if BALLOTS[kind][1] is None:
                after = _start(after, index, Handler(At.ENDING, after.outcome))
    return after


def _report_outcome(rules: Rules, before: State, after: State) -> State:
    missing = [branch for branch in after.branches if branch.vote != Vote.YES]
    if not rules.reports_after_vote and not after.outcome and len(missing) == 1:
        return after._replace(reported=after.reported or Outcome.COMMITTED)
    if after.outcome and not before.outcome:
        return after._replace(reported=after.reported or after.outcome)
    return after


def _last_moves(rules: Rules, state: State, index: int, place: int) -> Iterator[Move]:
    who, branch = f"branch {index + 1}", state.branches[index]
    for words, after, refusal in _last_results(rules, state, index, ()):
        if after is not None:
            left = _moved(after.branches[index], place, None)
            yield Move(who, words, replaced(after, index, left))
        else:
            answered = _moved(branch, place, participant.ballot(refusal))
            yield Move(who, f"{words}, rolled back", replaced(state, index, answered))


def _last_results(
    rules: Rules, state: State, index: int, others: tuple[tuple[int, str], ...]
) -> Iterator[tuple[str, State | None, str]]:
    """Yield the possible results of the branch that votes last, together with the outcome.

    Each is the state after its commit, or None and its no vote.
    """
    for words, kept, kind in participant.last_answers(rules, state.branches[index]):
        row = None
        if kind != "no, aborted":
            row = rules.votes(state, (*others, (index, kind)))
        decided_now = row is not None and not state.outcome and row.outcome is not None
        if row is None or not (decided_now or rules.sends_last_early):
            yield words, None, "no, aborted"
            continue
        after = with_row(replaced(state, index, kept), row)
        yield words, _report_outcome(rules, state, after), ""


def proposal_moves(rules: Rules, state: State) -> Iterator[Move]:
    """Yield the moves in which a coordinator acts on a decision that it planned earlier."""
    for proposal in state.proposals:
        if proposal == CONTINUE:
            if state.then == "due":
                yield Move("coordinator", "sends the continuation", state._replace(then="done"))
            continue
        row = rules.decisions(state, Outcome(proposal))
        after = _report_outcome(rules, state, with_row(state, row))
        if not rules.reads_register_back:
            letter = "C" if proposal == Outcome.COMMITTED else "A"
            branches = [b._replace(sent="".join(sorted({*b.sent, letter}))) for b in after.branches]
            after = after._replace(branches=tuple(branches))
        if after != state:
            yield Move("coordinator", f"asks the register for {proposal}", after)


def caller_moves(rules: Rules, state: State) -> Iterator[Move]:
    """Yield the caller's moves: run the inline branches in order, then record all votes at once."""
    caller = state.caller
    assert caller is not None
    index, ballots = caller.next_index, _ballots(caller)
    if index == len(state.branches):
        yield Move("caller", f"votes {_list(ballots)}", _caller_votes(rules, state, ballots))
        return
    branch, whole = state.branches[index], len(ballots) == index and not _refused(caller)
    for added in _passed_over(rules, state, caller):
        words = f"does not run branch {index + 1}" if not whole else f"fails at branch {index + 1}"
        yield Move("caller", words, state._replace(caller=added))
    if branch.kind is Kind.LAST and whole:
        yield from _caller_last(rules, state, ballots)
    elif branch.kind is not Kind.LAST:
        yield from _caller_runs(rules, state, caller)


def _ballots(caller: Caller) -> tuple[tuple[int, str], ...]:
    return tuple((index, kind) for index, kind in enumerate(caller.ballots) if kind)


def _refused(caller: Caller) -> bool:
    return any(kind.startswith("no") for kind in caller.ballots)


def _passed_over(rules: Rules, state: State, caller: Caller) -> Iterator[Caller]:
    """Yield the caller's states when the next branch gives no vote, whether it stops or continues.

    It continues if branches run concurrently. After a no, it votes no for the skipped branches.
    """
    if _refused(caller) and "" not in caller.ballots:
        rest = [
            "no" if branch.kind is Kind.TCC and rules.cancels_skipped_branches else "no, aborted"
            for branch in state.branches[caller.next_index :]
        ]
        yield Caller(len(state.branches), (*caller.ballots, *rest))
        return
    yield Caller(len(state.branches), caller.ballots)
    yield Caller(caller.next_index + 1, (*caller.ballots, ""))


def _caller_runs(rules: Rules, state: State, caller: Caller) -> Iterator[Move]:
    index = caller.next_index
    for answer in participant.answers(rules, state.branches[index]):
        last = answer
        if answer.then is not None and answer.then.at is At.REFUSED:
            last = participant.tombstone_step(rules, answer.branch)
        assert last.then is not None
        added = Caller(index + 1, (*caller.ballots, last.then.holds))
        running = replaced(state, index, last.branch)._replace(caller=added)
        yield Move("caller", f"branch {index + 1} {answer.words}", running)


def _caller_last(rules: Rules, state: State, others: tuple[tuple[int, str], ...]) -> Iterator[Move]:
    caller = state.caller
    assert caller is not None
    index = caller.next_index
    if state.branches[index].local is not LocalState.IDLE:
        yield Move("caller", "finds the last agent done", state._replace(caller=None))
    for words, after, refusal in _last_results(rules, state, index, others):
        if after is None:
            added = Caller(index + 1, (*caller.ballots, refusal))
            yield Move("caller", f"last agent {words}, rolled back", state._replace(caller=added))
        else:
            followed = _follow(rules, state, after, others)._replace(caller=None)
            yield Move("caller", f"last agent {words} with {_list(others)}", followed)


def _caller_votes(rules: Rules, state: State, ballots: tuple[tuple[int, str], ...]) -> State:
    row = rules.votes(state, ballots)
    assert row is not None
    after = with_row(state, row)._replace(caller=None)
    return _follow(rules, state, after, ballots)


def _list(ballots: tuple[tuple[int, str], ...]) -> str:
    return "; ".join(f"{index + 1} {kind}" for index, kind in ballots)


def _words(handler: Handler) -> str:
    return f"{handler.at} {handler.holds}".rstrip()


def _then(handler: Handler | None) -> str:
    return "" if handler is None else f", {_words(handler)}"
