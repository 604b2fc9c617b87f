"""Transactions of which one message asks a worker to prepare branches: run in turn, voted together.

Each is prepared by itself and has its own witness; a batch is recorded nowhere. If its worker dies
half way, the message comes again, and what was done answers as it would have before.

A body may take long, or wait for a lock that one before it keeps until it is voted for. So another
thread watches: it casts votes that have waited, and passes on to other workers what was not begun.
"""

import logging
import threading
from collections import deque
from collections.abc import Iterator, Sequence

from django.db import connections

from coordination import clock, conf
from coordination.connections.database import StatementRefused
from coordination.connections.renewing import without_pool
from coordination.transactions import dispatch, runner, together
from coordination.transactions.branches.answer import NOT_NOW
from coordination.transactions.pace import Votes
from coordination.transactions.together import Together
from coordination.transactions.types import Phase

logger = logging.getLogger(__name__)

VOTES_WAIT_S = 0.01
"""How long a vote waits for others, to share their flush."""
WATCH_S = 0.02
HOLD_S = 0.25
"""How long a batch is one worker's alone."""


class Batch:
    """What came in one message, in the hands of the worker that got it."""

    pace = Votes()
    """This process's. Threads may overwrite each other's: it is a guess anyway."""

    def __init__(self, runs: Sequence[Together]) -> None:
        self._waiting = deque(runs)
        self._prepared: deque[Together] = deque()
        self._ended = threading.Event()
        self._vote_due = 0.0

    def work(self) -> None:
        """Run all, vote, and end what is decided then."""
        watch = threading.Thread(target=self._watch, name="concord-batch", daemon=True)
        watch.start()
        try:
            for run in _taken(self._waiting):
                self._prepare(run)
                if len(self._prepared) >= self.pace.most or clock.monotonic() >= self._vote_due:
                    self._vote()
        finally:
            self._ended.set()
            self._pass_on()
            self._vote()
            watch.join()  # it may be voting: till then the message is not done

    def _prepare(self, run: Together) -> None:
        try:
            together.prepare(run)
        except NOT_NOW as error:
            logger.info("branches of %s not now: %s", run.gid, error)
            return
        if not self._prepared:
            self._vote_due = clock.monotonic() + VOTES_WAIT_S
        self._prepared.append(run)

    def _vote(self) -> None:
        """Cast the votes that are there, and follow what they decide."""
        runs = [*_taken(self._prepared)]
        if not runs:
            return
        try:
            _cast([run for run in runs if run.standing is None])  # a last agent has cast them
            together.follow(*runs, here=True)
        except NOT_NOW as error:
            logger.info("%d transactions not now: %s", len(runs), error)
        if len(runs) >= self.pace.most:
            Batch.pace = self.pace.undisturbed()

    def _pass_on(self) -> None:
        """Leave what was not begun to others, in halves: slow bodies are soon run side by side."""
        left = {run.gid: [work.seq for work in run.works] for run in _taken(self._waiting)}
        gids = list(left)
        for half in (gids[::2], gids[1::2]):
            if half:
                asked = {gid: left[gid] for gid in half}
                dispatch.send(Phase.PREPARE, asked, node=conf.current().node)

    def _watch(self) -> None:
        """See to the others when a body holds them up."""
        due = clock.monotonic() + HOLD_S
        for alias, database in connections.settings.items():
            # The body that waits for these votes may hold the pool's last connection.
            if database["OPTIONS"].get("pool"):
                connections[alias] = without_pool(alias)
        try:
            while not self._ended.wait(WATCH_S):
                try:
                    if self._prepared and clock.monotonic() >= self._vote_due + VOTES_WAIT_S:
                        self._vote()
                        Batch.pace = self.pace.disturbed()
                    if clock.monotonic() >= due:
                        self._pass_on()
                except Exception:
                    logger.exception("Branches of a batch are left to the sweeper.")
        finally:
            connections.close_all()


def _cast(runs: Sequence[Together]) -> None:
    """Cast the votes of all in one commit; by itself where that is refused, or is not enough."""
    alone = {run.gid for run in runs if run.electorate is not None}
    ballots = {run.gid: run.ballots for run in runs if run.gid not in alone}
    try:
        standings = runner.cast_many(ballots) if ballots else {}
    except StatementRefused as error:
        logger.warning("votes of %d transactions are cast one by one: %s", len(ballots), error)
        standings, alone = {}, {run.gid for run in runs}
    for run in runs:
        run.standing = standings.get(run.gid)
        if run.gid in alone or (run.standing is not None and run.standing.due is not None):
            _cast_alone(run)


def _cast_alone(run: Together) -> None:
    try:
        run.standing = runner.cast(run.gid, *run.ballots, electorate=run.electorate)
    except NOT_NOW as error:
        run.standing = None
        logger.info("votes of %s not now: %s", run.gid, error)


def _taken(runs: deque[Together]) -> Iterator[Together]:
    """Take them out, each by one thread alone."""
    while True:
        try:
            yield runs.popleft()
        except IndexError:
            return
