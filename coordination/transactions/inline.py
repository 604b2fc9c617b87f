"""Participants that live in the caller's process: same rows and code, no message.

If the process dies anywhere in here, the sweeper lets workers of this node finish.
"""

import logging
from contextlib import suppress
from functools import partial

from coordination import clock
from coordination.connections import database
from coordination.connections.database import ConnectionLost, Exchange
from coordination.exceptions import CoordinationError, StoreUnavailable
from coordination.failpoints import hit
from coordination.transactions import messages, runner, together
from coordination.transactions.branches.answer import NOT_NOW
from coordination.transactions.coordinator import store
from coordination.transactions.engine import Send
from coordination.transactions.participants import lookup
from coordination.transactions.stepping import Stepping
from coordination.transactions.together import Together
from coordination.transactions.types import (
    Begun,
    Form,
    NewBranch,
    NewTransaction,
    Outcome,
    Phase,
    Standing,
    Work,
)

logger = logging.getLogger(__name__)


class Beginning:
    """The rows of a transaction on their way to the disk.

    Its caller's branches may be entered and their bodies run meanwhile. What has to wait for
    `confirm` is all that would outlast this process.
    """

    def __init__(self, new: NewTransaction) -> None:
        self.new = new
        self.begun: Begun | None = None
        self.refusal = ""
        """The reason of a no vote of this process that could not be recorded in the rows."""
        self._sent: Exchange | None = None

    def send(self) -> None:
        """Send the rows, once. Raises StoreUnavailable if there is no connection for them."""
        if self._sent is None:
            hit("tx.begin.before")
            sent = store().start_begin(self.new)
            if isinstance(sent.error, StoreUnavailable):
                raise sent.error
            self._sent = sent

    def confirmed(self) -> bool:
        """Whether `confirm` would not wait."""
        return self.begun is not None or (
            self._sent is not None and database.is_answered(self._sent)
        )

    def confirm(self) -> Begun:
        """Wait until they are durable, or say what stands under the gid already.

        Raises as `DatabaseStore.begin` does.
        """
        if self.begun is None:
            self.send()
            assert self._sent is not None
            database.wait(self._sent)
            try:
                self.begun = store().begun(self._sent)
            except ConnectionLost:
                self.begun = store().begin(self.new, maybe_applied=True)
            hit("tx.begin.after")
        return self.begun


def begin(beginning: Beginning) -> Standing | None:
    """Ask the others, run what lives here; much of it while the rows go to the disk.

    Returns and raises as `run`. What else is raised, such as SystemExit by a body, aborts it,
    unless it has a key: who repeats the call is to have the outcome of its work, not that abort.
    """
    try:
        return _begin(beginning)
    except (CoordinationError, *NOT_NOW):
        raise
    except BaseException as error:
        if beginning.new.key is None:
            _abort(beginning.new, f"its caller was stopped by {type(error).__name__}")
        raise


def _abort(new: NewTransaction, reason: str) -> None:
    """End what its caller cannot go on with: he may do it anew, and later a worker would, too."""
    inline = {branch.seq: branch for branch in new.branches if branch.inline}
    try:
        standing = runner.decide(new.gid, Outcome.ABORTED, reason=reason)
        if standing is not None and standing.outcome is None:
            for branch in inline.values():
                if branch.form in (Form.ONE_PHASE, Form.PIVOT):  # only its own no aborts
                    participant = lookup(branch.participant)
                    ballot = runner.give_up(_work(new, branch), participant, reason=reason)
                    standing = runner.cast(new.gid, ballot, electorate=new.electorate)
        if standing is not None and standing.outcome is not None:
            Stepping(gid=new.gid, mine=lambda branch: branch.seq in inline, afresh=True).go_on()
    except Exception as error:  # noqa: BLE001 - what has stopped the caller is to be raised
        logger.warning("transaction %s is left to the sweeper: %s", new.gid, error)


def _begin(beginning: Beginning) -> Standing | None:
    new = beginning.new
    if not all(branch.inline for branch in new.branches):
        beginning.send()
        messages.send_first(new, foreign=False)
    if any(branch.node != new.node for branch in new.branches):
        beginning.confirm()
        messages.send_first(new, foreign=True)
    return run(beginning)


def run(beginning: Beginning) -> Standing | None:
    """Run, vote and finish the inline branches of a transaction that is beginning, or has begun.

    Returns how the transaction stands then; None when it is left to the sweeper. Raises what
    `beginning` does; nothing lasts then.
    """
    if not any(branch.inline for branch in beginning.new.branches):
        beginning.confirm()
        return None
    if beginning.new.protocol.in_turn:
        return _step(beginning)
    progress = _progress(beginning)
    try:
        together.vote(progress)
    except NOT_NOW as error:
        if beginning.begun is None:
            raise
        logger.warning("transaction %s goes on without its caller: %s", progress.gid, error)
        if (ballot := progress.refusal) is not None:
            name = next(work.participant for work in progress.works if work.seq == ballot.seq)
            beginning.refusal = f"{name} voted no: {ballot.reason}"
    with suppress(*NOT_NOW):  # decided: whatever is left, a worker does
        together.follow(progress, here=False)
    return progress.standing


def _step(beginning: Beginning) -> Standing | None:
    """Take a saga as far as it lives here. An action is seen at once, so the rows come first."""
    new = beginning.new
    beginning.confirm()
    begun_at = clock.monotonic()
    inline = {
        branch.seq: partial(_work, new, branch, since=begun_at)
        for branch in new.branches
        if branch.inline
    }
    asked = {Send(Phase.PREPARE, b.seq) for b in new.branches if not b.after and not b.inline}
    stepping = Stepping(
        gid=new.gid,
        mine=lambda branch: branch.seq in inline,
        at_hand=inline,
        afresh=True,
        taken=asked,
    )
    with suppress(*NOT_NOW):  # whatever is left, a worker does
        stepping.go_on()
    return stepping.standing


def _progress(beginning: Beginning) -> Together:
    new = beginning.new
    return Together(
        gid=new.gid,
        works=[_work(new, branch) for branch in new.branches if branch.inline],
        open=beginning.send,
        confirm=beginning.confirm,
        confirmed=beginning.confirmed,
    )


def _work(new: NewTransaction, branch: NewBranch, *, since: float | None = None) -> Work:
    """A branch for its first attempt; `since`: when its rows were seen, by the monotonic clock."""
    passed_ms = 0 if since is None else int((clock.monotonic() - since) * 1000)
    return Work(
        gid=new.gid,
        seq=branch.seq,
        participant=branch.participant,
        using=branch.using,
        mode=branch.mode,
        form=branch.form,
        args=branch.args,
        remaining_ms=new.deadline_ms - passed_ms,
        protocol=new.protocol,
        electorate=new.electorate,
    )
