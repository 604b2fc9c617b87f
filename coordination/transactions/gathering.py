"""Begins of several threads made one: one commit for their rows, few messages for their branches.

Who comes while nobody is at it begins at once, alone. Who comes meanwhile is gathered, and the
first of those takes them all along at the next turn, which comes the later the longer answers take
(`pace`). So the busier everything is, the more share a flush, a message and a worker's round.
"""

import logging
import threading
import time
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Generic, TypeVar

from coordination import clock, runtime
from coordination.connections import database
from coordination.connections.database import UNREACHABLE, Exchange, StatementRefused
from coordination.exceptions import StoreUnavailable
from coordination.failpoints import hit
from coordination.transactions import messages
from coordination.transactions.coordinator import store
from coordination.transactions.pace import Turns
from coordination.transactions.types import NewTransaction

logger = logging.getLogger(__name__)

MOST = 64
"""How many are begun in one commit."""
PATIENCE_S = 1.0
"""Whose turn has not come by then begins alone: those at it may wait for a dead server."""

Item = TypeVar("Item")


class _Place(Generic[Item]):
    """One thread that waits to be called: to take its turn, or because it was taken along."""

    __slots__ = ("called", "done", "item", "leads")

    def __init__(self, item: Item) -> None:
        self.item = item
        self.leads = False
        self.done: bool | None = None
        self.called = threading.Lock()
        self.called.acquire()


class Gathering(Generic[Item]):
    """What threads of one process want done, done by one of them for all that wait.

    `perform` does it for at most `most` items; whether it did.
    """

    def __init__(
        self, perform: Callable[[Sequence[Item]], bool], *, most: int, patience_s: float
    ) -> None:
        self._perform = perform
        self._most = most
        self._patience_s = patience_s
        self.start_afresh()

    def start_afresh(self) -> None:
        """Forget who was at it: after a fork those threads are the parent's."""
        self._lock = threading.Lock()
        self._waiting: deque[_Place[Item]] = deque()
        self._taken = False
        self._turn_at = 0.0
        self.turns = Turns()

    def join(self, item: Item) -> bool:
        """Have it done, with others if there are any; False: do it yourself."""
        runtime.check_fork()
        place = _Place(item)
        try:
            with self._lock:
                self._waiting.append(place)
                if not self._taken:
                    self._taken = place.leads = True
            if not place.leads and not place.called.acquire(timeout=self._patience_s):
                if self._withdraw(place):
                    return False
                place.called.acquire()
            return self._lead() if place.done is None else place.done
        except BaseException:  # a signal's handler may raise at any time
            self._withdraw(place)
            raise

    def _withdraw(self, place: _Place[Item]) -> bool:
        """Wait no longer, and leave one's turn to the next; False: one is taken along already."""
        with self._lock:
            waits = place in self._waiting
            if waits:
                self._waiting.remove(place)
                if place.leads:
                    self._call_next()
        return waits

    def _lead(self) -> bool:
        """Do it for all that wait, oneself the first of them."""
        taken: list[_Place[Item]] = []
        done = False
        try:
            early_s = self._turn_at + self.turns.turn_ms / 1000 - clock.monotonic()
            if early_s > 0:  # a sleep of 0 s gives the processor away, for long where that is busy
                time.sleep(early_s)
            self._turn_at = clock.monotonic()
            with self._lock:
                while self._waiting and len(taken) < self._most:
                    taken.append(self._waiting.popleft())
            done = self._perform([each.item for each in taken])
        finally:
            if taken:
                with self._lock:
                    self._call_next()
            for each in taken:
                each.done = done
                each.called.release()
        return done

    def _call_next(self) -> None:
        self._taken = bool(self._waiting)
        if self._taken:
            self._waiting[0].leads = True
            self._waiting[0].called.release()


@dataclass(slots=True)
class _Request:
    """One caller's transaction in a group commit."""

    new: NewTransaction
    maybe_applied: bool = False
    """Whether the group commit may have written its rows."""


def may_gather(new: NewTransaction) -> bool:
    """Whether nothing of it happens here, and nobody else may have begun it.

    Steps are asked for one after another, so there is little to gather.
    """
    here = any(branch.inline for branch in new.branches)
    return new.key is None and not new.protocol.in_turn and not here


def begin(new: NewTransaction) -> None:
    """Make its rows durable and ask for its branches. Raises as `DatabaseStore.begin` does."""
    request = _Request(new)
    if not _beginning.join(request):
        store().begin(new, maybe_applied=request.maybe_applied)
        messages.send_first(new, foreign=False)
        messages.send_first(new, foreign=True)


def heard(answer_s: float) -> None:
    """A thread of this process has waited so long for a decision."""
    _beginning.turns = _beginning.turns.heard(answer_s * 1000)


def _begin(requests: Sequence[_Request]) -> bool:
    begun = [request.new for request in requests]
    hit("tx.begin.before")
    beginning: Exchange | None = None
    try:
        beginning = store().start_begin(*begun)
        return beginning.error is None and _confirm(beginning, begun)
    finally:
        # Also when this thread is interrupted: the other callers go on by themselves.
        error = None if beginning is None else beginning.error
        if not isinstance(error, StatementRefused | StoreUnavailable):
            for request in requests:
                request.maybe_applied = True


def _confirm(beginning: Exchange, begun: Sequence[NewTransaction]) -> bool:
    hurried = len(begun) == 1
    if hurried:
        messages.send_first(*begun, foreign=False)
    try:
        database.answered(beginning).replies()
    except (StatementRefused, *UNREACHABLE) as error:
        # One of them may be to blame: each learns by itself what there is to say of it.
        logger.info("%d transactions are begun one by one: %s", len(begun), error)
        return False
    hit("tx.begin.after")
    if not hurried:
        messages.send_first(*begun, foreign=False)
    messages.send_first(*begun, foreign=True)
    return True


_beginning = Gathering(_begin, most=MOST, patience_s=PATIENCE_S)
runtime.register(reset=_beginning.start_afresh)
