"""The states of a request in a worker's gate, and the one function that changes them."""

import threading
from collections import OrderedDict
from collections.abc import Mapping
from dataclasses import dataclass
from enum import Enum, auto
from typing import Any, Final

from coordination.celery_outbox.core.row_header import RowHeader
from coordination.celery_outbox.worker.recorder import ClaimVerdict
from coordination.celery_outbox.worker.repository import ClaimRequest


class RequestState(Enum):
    """Where a due request is on its way from the consumer to the pool."""

    NEW = auto()
    WAITING = auto()
    """It waits for a free process."""
    CLAIMING = auto()
    """It has a process, and waits for the recorder's verdict."""
    DECIDED = auto()
    """It has a verdict, on which the consumer's loop has yet to act."""
    IN_POOL = auto()
    PROCESS_LOST = auto()
    """The pool has replaced its process, and reports the failure only seconds later."""
    DONE = auto()
    """It has ended, or has left the gate without a start."""


MOVES: Final[Mapping[RequestState, tuple[RequestState, ...]]] = {
    RequestState.NEW: (RequestState.WAITING, RequestState.DECIDED),
    RequestState.WAITING: (RequestState.CLAIMING, RequestState.DECIDED, RequestState.DONE),
    RequestState.CLAIMING: (RequestState.DECIDED, RequestState.DONE),
    RequestState.DECIDED: (RequestState.IN_POOL, RequestState.DONE),
    RequestState.IN_POOL: (RequestState.PROCESS_LOST, RequestState.DONE),
    RequestState.PROCESS_LOST: (RequestState.DONE,),
    # The gate may give a request up before the pool reports its end.
    RequestState.DONE: (RequestState.DONE,),
}
UNDECIDED: Final = (RequestState.WAITING, RequestState.CLAIMING)
UNSTARTED: Final = (*UNDECIDED, RequestState.DECIDED)
WITH_PROCESS: Final = (RequestState.CLAIMING, RequestState.DECIDED, RequestState.IN_POOL)
PASSED_TO_POOL: Final = (RequestState.IN_POOL, RequestState.PROCESS_LOST)


@dataclass(slots=True, eq=False)
class GatedRequest:
    """A request of Celery's, with what the gate knows of it."""

    request: Any
    row: RowHeader | None
    number: int
    """Its position in the order of receipt."""
    is_decided: threading.Event | None
    """What the consumer waits for, in a pool that Celery feeds with blocking calls."""
    state: RequestState = RequestState.NEW
    claim: ClaimRequest | None = None
    verdict: ClaimVerdict | None = None
    acks_early: bool = False
    flushed_at: float | None = None
    """When a broken connection made the pool drop the requests that it had not passed on."""


class GatedRequests:
    """The requests of each state, in the order in which they have reached it. Not thread-safe."""

    def __init__(self) -> None:
        self._by_state: dict[RequestState, OrderedDict[GatedRequest, None]] = {
            state: OrderedDict() for state in (*UNSTARTED, *PASSED_TO_POOL)
        }

    def move(self, gated: GatedRequest, state: RequestState) -> None:
        """Change a request's state, and wake the consumer if it waits for that."""
        if state not in MOVES[gated.state]:
            raise ValueError(f"A request cannot go from {gated.state.name} to {state.name}.")
        if gated.state in self._by_state:
            del self._by_state[gated.state][gated]
        gated.state = state
        if state in self._by_state:
            self._by_state[state][gated] = None
        if gated.is_decided is not None and state not in UNDECIDED:
            gated.is_decided.set()

    def first(self, state: RequestState) -> GatedRequest | None:
        """Return the request that has had a state for the longest time."""
        return next(iter(self._by_state[state]), None)

    def having(self, *states: RequestState) -> list[GatedRequest]:
        """Return the requests that have one of these states."""
        return [gated for state in states for gated in self._by_state[state]]

    def count(self, *states: RequestState) -> int:
        """Return how many requests have one of these states."""
        return sum(len(self._by_state[state]) for state in states)
