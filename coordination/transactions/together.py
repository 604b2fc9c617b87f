"""Branches of one transaction that run in one process: waves of them, one vote for all.

Bodies run one after another in the process's thread, while the databases of those before and after
work at the same time. If the process dies anywhere in here, the rows are those that a worker of one
branch would have left, and whoever asks again gets the answer from them.
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace

from coordination import clock
from coordination.connections import database
from coordination.connections.database import UNREACHABLE, Exchange
from coordination.kernel.gids import Electorate
from coordination.transactions import breakers, finishing, runner
from coordination.transactions.branches import xa
from coordination.transactions.branches.answer import NOT_NOW, Busy, InDoubt, Later
from coordination.transactions.branches.body import Attempt
from coordination.transactions.coordinator import store
from coordination.transactions.participants import find, lookup
from coordination.transactions.types import Ballot, Form, Mode, Outcome, Standing, Vote, Work


@dataclass(slots=True, kw_only=True)
class Together:
    """The branches of this process, and what they came to so far.

    `open` is called as soon as statements may be sent, `confirm` before anything that could last;
    `confirmed` tells whether that would wait.
    """

    gid: str
    works: list[Work]
    open: Callable[[], object] = runner.nothing
    confirm: Callable[[], object] = runner.nothing
    confirmed: Callable[[], bool] = lambda: True
    ballots: list[Ballot] = field(default_factory=list)
    standing: Standing | None = None
    attempts: list[Attempt] = field(default_factory=list)
    """Those whose blocks may be open."""
    grown: bool = False
    """Whether a body has enlisted others. They have no vote yet, so no last agent can decide."""

    started: float = field(default_factory=clock.monotonic)

    @property
    def spent_ms(self) -> int:
        """Since the works were told how much time remains."""
        return int((clock.monotonic() - self.started) * 1000)

    def now(self, works: Sequence[Work]) -> list[Work]:
        """The works with the time that is left for them after those before them."""
        spent_ms = self.spent_ms
        return [replace(work, remaining_ms=work.remaining_ms - spent_ms) for work in works]

    @property
    def electorate(self) -> Electorate | None:
        """Of a Paxos commit."""
        return self.works[0].electorate

    @property
    def refusal(self) -> Ballot | None:
        return next((ballot for ballot in self.ballots if ballot.vote is Vote.NO), None)

    def leave_kept(self) -> None:
        """Close the blocks of what is prepared: time for it is while a vote is under way."""
        for attempt in self.attempts:
            if attempt.kept:
                attempt.leave()

    def leave(self) -> None:
        """Close every block."""
        while self.attempts:
            self.attempts[-1].leave()  # interrupted by a signal, it is called again
            self.attempts.pop()


def vote(run: Together) -> None:
    """Run the branches and cast their votes; `run.standing` tells how the transaction stands then.

    Tries again at once when a connection was dead: a server's restart does that to every one.
    Raises what is in NOT_NOW when a branch has no answer; the votes of the others are cast.
    """
    _try_twice(run, _vote)


def prepare(run: Together) -> None:
    """Run the branches as `vote` does, but leave their votes in `run.ballots`, to be cast."""
    _try_twice(run, _prepare)


def _try_twice(run: Together, step: Callable[[Together], None]) -> None:
    try:
        _try_once(run, step)
    except (InDoubt, *UNREACHABLE):
        if run.standing is not None and run.standing.outcome is not None:
            return
        run.confirm()
        run.ballots.clear()
        run.standing = None
        # What the first one has left behind has to be reckoned with.
        run.works = [replace(work, attempt=work.attempt + 1) for work in run.works]
        _try_once(run, step)


def _try_once(run: Together, step: Callable[[Together], None]) -> None:
    try:
        step(run)
    except NOT_NOW:
        for attempt in run.attempts:
            breakers.left(attempt.work)
        run.leave()
        _keep_votes(run)
        raise
    finally:
        run.leave()


def follow(*runs: Together, here: bool) -> None:
    """After the decision: see to the branches of others if it was made now, and end one's own.

    `here`: end other prepared branches of this node in this process too, which spares messages.
    """
    ending: dict[Outcome, list[Work]] = {}
    for run in runs:
        works = _unended(run, here=here)
        if works and run.standing is not None and run.standing.outcome is not None:
            ending.setdefault(run.standing.outcome, []).extend(works)
    for outcome, works in ending.items():
        finishing.conclude(works, outcome)


def _unended(run: Together, *, here: bool) -> list[Work]:
    """One's own branches that are to be ended now; those of others are seen to."""
    standing = run.standing
    if standing is not None and standing.outcome is None and standing.pending == 0:
        # In three phases: everybody is told of the votes first.
        runner.advance(run.gid, skip=[work.seq for work in run.works], here=here)
        standing = run.standing = store().standing(run.gid)
    if standing is None or standing.outcome is None or standing.ended:
        return []
    voted = {ballot.seq: ballot for ballot in run.ballots if ballot.actual is None}
    unended = [_signed(work, voted[work.seq]) for work in run.works if work.seq in voted]
    if standing.decided_now and standing.unfinished > len(unended):
        runner.advance(run.gid, skip=[work.seq for work in unended], here=here)
    return unended


def _signed(work: Work, ballot: Ballot) -> Work:
    return replace(work, after_commit=True) if ballot.after_commit else work


def _vote(run: Together) -> None:
    _prepare(run)
    if run.standing is None:
        run.standing = runner.cast(
            run.gid, *run.ballots, electorate=run.electorate, meanwhile=run.leave_kept
        )


def _prepare(run: Together) -> None:
    works: Sequence[Work] = run.works
    while works and run.standing is None and run.refusal is None:
        _ask(run, works)
        works = _enlisted(run)
    if run.standing is None:
        _vote_down_the_rest(run)


def _ask(run: Together, works: Sequence[Work]) -> None:
    """Ask branches, in waves, until one says no or decides."""
    for planned in _waves(sorted(works, key=_rank)):
        run.leave()  # the wave before may be in the same databases
        wave = run.now(planned)
        if _refused(run, wave):
            return
        if _joins(wave[0]):
            _run_wave(run, wave)
        elif _is_called(wave[0]):
            _ask_services(run, wave)
        else:
            _ask_singly(run, wave)
        if run.standing is not None or run.refusal is not None:
            return


def _ask_singly(run: Together, wave: Sequence[Work]) -> None:
    """Ask those that do not join others; also a whole wave of them that the deadline overtook."""
    run.open()
    run.confirm()
    for work in wave:
        run.ballots.append(runner.answer(work))
        run.grown = run.grown or run.ballots[-1].enlisted is not None
        if run.refusal is not None:
            return


def _enlisted(run: Together) -> list[Work]:
    """What bodies have enlisted to be run here, and nobody has run yet."""
    if not run.grown or run.refusal is not None:
        return []
    known = {work.seq for work in run.works}
    asked = [seq for ballot in run.ballots for seq in ballot.enlisted or () if seq not in known]
    run.leave()  # the rows may be in the same database
    claimed = store().claim(run.gid, asked) if asked else []
    # Their time is told from now on, and that of the run from its start.
    since = run.spent_ms
    works = [replace(work, remaining_ms=work.remaining_ms + since) for work in claimed]
    run.works += works
    return [work for work in works if work.vote is None and work.outcome is None]


def _rank(work: Work) -> int:
    """Services first, so that no lock of ours is held while they answer.

    Late what shares the coordinator's connection, which the rows are on their way by; last of all a
    last agent, which decides with the votes of all others.
    """
    if work.mode is Mode.HTTP:
        return 0
    if work.form is Form.LAST:
        return 3
    return 2 if work.using == store().using else 1


def _is_called(work: Work) -> bool:
    """Whether it is a service of which this process knows the address."""
    return work.mode is Mode.HTTP and find(work.participant) is not None


def _ask_services(run: Together, wave: Sequence[Work]) -> None:
    """Ask all at once. Raises Later when one gives no vote, unless another's no decides."""
    run.open()
    run.confirm()
    trouble: Later | None = None
    for work, said in zip(wave, runner.ask_services(wave), strict=True):
        try:
            with breakers.watched(work):
                if isinstance(said, Later):
                    raise said
        except Later as error:
            trouble = error
        else:
            run.ballots.append(said)
    if trouble is not None and run.refusal is None:
        raise trouble


def _waves(works: Sequence[Work]) -> Iterator[list[Work]]:
    """Runs of branches that can be under way at once: services, or each in its own database."""
    wave: list[Work] = []
    for work in works:
        if wave and not _fits(wave, work):
            yield wave
            wave = []
        wave.append(work)
    if wave:
        yield wave


def _fits(wave: Sequence[Work], work: Work) -> bool:
    if _is_called(work):
        return _is_called(wave[0])
    has_room = all(other.using != work.using for other in wave)
    return has_room and _joins(work) and _joins(wave[0])


def _joins(work: Work) -> bool:
    """Whether its body is to be run in a transaction that is held open beside others."""
    prepares = work.mode is Mode.XA and work.form is not Form.ONE_PHASE
    return (
        prepares
        and work.remaining_ms > 0
        and work.attempt <= runner.ATTEMPTS_MAX
        and find(work.participant) is not None
    )


def _refused(run: Together, wave: Sequence[Work]) -> bool:
    """Whether a participant of the wave has not answered for long: that is a no at once."""
    tried_here = _joins(wave[0]) or _is_called(wave[0])
    refused = breakers.asked(*wave) if tried_here else None
    if refused is None:
        return False
    run.open()
    run.confirm()
    work = next(work for work in wave if refused.name in breakers.names_of(work))
    run.ballots.append(runner.unavailable(work, refused))
    return True


def _run_wave(run: Together, wave: Sequence[Work]) -> None:
    """Enter all, run each body in turn, seal each as soon as it may last; their flushes overlap."""
    run.attempts = [Attempt(work, lookup(work.participant), confirm=run.confirm) for work in wave]
    ours = store().using
    for attempt in run.attempts:
        if attempt.work.using != ours:
            attempt.begin()
            # The first body waits for its entry alone, so the rows are sent behind that.
            run.open()
    run.open()
    unsealed: list[Attempt] = []
    sealing: list[tuple[Attempt, Exchange]] = []
    for attempt in run.attempts:
        if attempt.work.using == ours:
            # The rows come first on its connection: behind a BEGIN they would be its own work.
            sealing += _seal(run, unsealed)
            attempt.begin()
        attempt.run()
        if attempt.refusal is not None or attempt.trouble is not None:
            break
        run.grown = run.grown or attempt.context.joined is not None
        if attempt.runs and not _decides(run, attempt):
            unsealed.append(attempt)
        if run.confirmed():
            sealing += _seal(run, unsealed)
    sealing += _seal(run, unsealed)
    database.wait(*(sent for _, sent in sealing))
    for attempt, sent in sealing:
        xa.sealed(attempt, sent)
    _collect(run)


def _seal(run: Together, attempts: list[Attempt]) -> list[tuple[Attempt, Exchange]]:
    """Send the seals of these, and take them off the list, once the rows are there."""
    run.confirm()
    sealing = [(attempt, xa.seal(attempt)) for attempt in attempts]
    attempts.clear()
    return sealing


def _collect(run: Together) -> None:
    """Turn what the attempts came to into ballots; a last agent decides with them."""
    trouble: Busy | InDoubt | None = None
    for attempt in run.attempts:
        if _decides(run, attempt) and attempt.runs:
            if trouble is None and run.refusal is None:
                others = tuple(run.ballots)
                with breakers.watched(attempt.work):
                    run.standing = runner.decide_last(attempt, others, meanwhile=run.leave_kept)
            else:
                attempt.leave()  # the vote needs its connection, outside of any transaction
                breakers.left(attempt.work)
            if attempt.kept and attempt.context.signatures:
                signed = Ballot(seq=attempt.work.seq, vote=Vote.YES, after_commit=True)
                run.ballots.append(signed)
            continue
        if not (attempt.ran or attempt.found or attempt.refusal or attempt.trouble):
            # Never run, because one before it had failed. Its block may be open on the connection
            # that the vote is about to take.
            attempt.leave()
            breakers.left(attempt.work)
            continue
        if not attempt.kept:
            attempt.leave()
        try:
            with breakers.watched(attempt.work):
                run.ballots.append(xa.ballot(attempt))
        except (Busy, InDoubt) as error:
            trouble = error
    if trouble is not None:
        raise trouble


def _decides(run: Together, attempt: Attempt) -> bool:
    """Whether it is a last agent, and still the last."""
    return attempt.work.form is Form.LAST and not run.grown


def _vote_down_the_rest(run: Together) -> None:
    refusal = run.refusal
    if refusal is None:
        return
    voted = {ballot.seq for ballot in run.ballots}
    # It may be the one that the transaction's own reason is taken from.
    refused = next(work.participant for work in run.works if work.seq == refusal.seq)
    reason = f"not run, because {refused} had voted no: {refusal.reason}"
    run.ballots += [
        Ballot(seq=work.seq, vote=Vote.NO, actual=runner.unrun(work), reason=reason)
        for work in run.works
        if work.seq not in voted
    ]


def _keep_votes(run: Together) -> None:
    """The branch that failed has no vote; the others' spare them being asked again."""
    with suppress(*NOT_NOW):
        if run.ballots:
            run.standing = runner.cast(run.gid, *run.ballots, electorate=run.electorate)
