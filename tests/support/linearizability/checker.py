"""Check whether a recorded history of concurrent calls is linearizable.

This is the search of Wing and Gong ("Testing and Verifying Concurrent Objects", 1993) with Lowe's
memoization ("Testing for linearizability", 2017). It picks a call that began before any remaining
call ended, applies it to the model, and backtracks when the model rejects it. A call without a
response may have taken effect at any time after it began, or never.
"""

from collections.abc import Hashable, Sequence
from dataclasses import dataclass
from math import inf
from typing import Protocol


@dataclass(frozen=True, slots=True, kw_only=True)
class RecordedCall:
    """One call as its caller saw it: the operation (`what`) and its result (`answer`).

    All times come from one monotonic clock.
    """

    process: str
    what: str
    token: int | None = None
    """The call's numeric argument or result, such as a fencing token or an amount to add.

    Each sequential model defines what it means.
    """
    answer: str = "ok"
    began: float
    ended: float = inf
    """When the response arrived.

    `inf` if it never arrived, in which case the call may not have taken effect.
    """

    def __str__(self) -> str:
        """Format the call for a violation report."""
        token = "" if self.token is None else f" {self.token}"
        ended = "?" if self.ended == inf else f"{self.ended:.6f}"
        return f"{self.process} {self.what}{token} → {self.answer} [{self.began:.6f}, {ended}]"


class SequentialModel[S: Hashable](Protocol):
    """A model of how an object, such as a lock, must behave if its calls run one at a time."""

    def initial(self) -> S:
        """Return the state before any call."""

    def apply(self, state: S, call: RecordedCall) -> S | None:
        """Return the state after `call`, or None if its result is impossible in this state."""


@dataclass(frozen=True, slots=True)
class Linearizable:
    """The result for a history whose calls could have run one at a time with the same results.

    `order` is one such order of the calls.
    """

    order: tuple[RecordedCall, ...]


@dataclass(frozen=True, slots=True)
class NotLinearizable:
    """The result for a history that is not linearizable.

    No one-at-a-time order of the calls could have produced their recorded results.
    """

    explained: tuple[RecordedCall, ...]
    """The longest sequence of calls that the search could put in an order that the model allows."""
    stuck: tuple[RecordedCall, ...]
    """The calls that could have come next. The model rejects every one of them."""

    def __str__(self) -> str:
        """Describe the violation."""
        calls = "; ".join(map(str, self.stuck))
        return f"after {len(self.explained)} calls none of these could come next: {calls}"


@dataclass(frozen=True, slots=True)
class SearchLimitReached:
    """The result when the linearizability check used up `tries_max` tries without an answer."""

    tried: int


LinearizabilityResult = Linearizable | NotLinearizable | SearchLimitReached
TRIES_MAX = 2_000_000


def check[S: Hashable](
    history: Sequence[RecordedCall], model: SequentialModel[S], *, tries_max: int = TRIES_MAX
) -> LinearizabilityResult:
    """Check whether a history of concurrent calls is linearizable.

    Search for a one-at-a-time order of the calls in which `model` allows every recorded result.
    Give up after `tries_max` tries.
    """
    return _LinearizationSearch(history, model, tries_max).run()


class _LinearizationSearch[S: Hashable]:
    """A depth-first search for a one-at-a-time order of recorded calls that the model allows.

    It is iterative, because histories can exceed Python's recursion limit.
    """

    def __init__(
        self, history: Sequence[RecordedCall], model: SequentialModel[S], tries_max: int
    ) -> None:
        self._calls = sorted(history, key=lambda call: (call.began, call.ended))
        self._model = model
        self._tries_max = tries_max
        self._best: list[int] = []
        self._stuck: list[int] = []

    def run(self) -> LinearizabilityResult:
        state = self._model.initial()
        done = 0  # a bit for each call that has been applied
        path: list[int] = []
        stack = [(state, done, self._candidates(done))]
        visited = {(done, state)}
        tries = 0
        while stack:
            state, done, choices = stack[-1]
            if self._complete(done):
                return Linearizable(tuple(self._calls[index] for index in path))
            if not choices:
                self._record_dead_end(path, done)
                stack.pop()
                if path:
                    path.pop()
                continue
            index = choices.pop()
            tries += 1
            if tries > self._tries_max:
                return SearchLimitReached(tries)
            after = self._model.apply(state, self._calls[index])
            applied = done | 1 << index
            if after is None or (applied, after) in visited:
                continue
            visited.add((applied, after))
            path.append(index)
            stack.append((after, applied, self._candidates(applied)))
        return NotLinearizable(
            tuple(self._calls[index] for index in self._best),
            tuple(self._calls[index] for index in self._stuck),
        )

    def _candidates(self, done: int) -> list[int]:
        """Return the indexes of the calls that could come next in the sequential order.

        `done` is a bit mask of the calls that are already ordered. The best candidate, the call
        that ended first, is last in the list.
        """
        remaining = [index for index in range(len(self._calls)) if not done >> index & 1]
        first_end = min((self._calls[index].ended for index in remaining), default=inf)
        eligible = [index for index in remaining if self._calls[index].began <= first_end]
        return sorted(eligible, key=lambda index: -self._calls[index].ended)

    def _complete(self, done: int) -> bool:
        return all(done >> index & 1 or call.ended == inf for index, call in enumerate(self._calls))

    def _record_dead_end(self, path: list[int], done: int) -> None:
        if len(path) >= len(self._best):
            self._best = list(path)
            self._stuck = [i for i in self._candidates(done) if self._calls[i].ended != inf]
