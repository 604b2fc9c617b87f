"""Search a model breadth first, and return the path to the first violation."""

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from typing import Protocol


class Model[State](Protocol):
    """A model's moves and invariants."""

    def initial(self) -> State: ...
    def moves(self, state: State) -> Iterator[tuple[str, State]]: ...
    def broken(self, state: State) -> str | None: ...
    def fair(self, state: State) -> Iterable[Callable[[State], State]]: ...
    def over(self, state: State) -> bool: ...
    def canonical(self, state: State) -> State: ...


@dataclass(frozen=True, slots=True)
class Found[State]:
    """The result of a search."""

    states: int
    moves: int
    broken: str | None = None
    way: tuple[str, ...] = ()

    def __str__(self) -> str:
        summary = f"{self.states:,} states, {self.moves:,} moves"
        return (
            summary
            if self.broken is None
            else f"{summary}: {self.broken} by {' · '.join(self.way)}"
        )


def search[State](model: Model[State]) -> Found[State]:
    """Visit every state. Stop at the first that violates an invariant or cannot finish."""
    start = model.initial()
    came: dict[State, tuple[State, str] | None] = {start: None}
    waiting, moves = deque([start]), 0
    while waiting:
        state = waiting.popleft()
        end = _driven(model, state)
        broken = model.broken(state) or model.broken(end)
        if broken is None and not model.over(end):
            broken = "no end is reached once faults stop"
        if broken is not None:
            return Found(len(came), moves, broken, _way(came, state))
        for name, reached in model.moves(state):
            moves += 1
            after = model.canonical(reached)
            if after not in came:
                came[after] = (state, name)
                waiting.append(after)
    return Found(len(came), moves)


def _driven[State](model: Model[State], state: State) -> State:
    """Return the state after all due work has run without faults."""
    while True:
        before = state
        for move in model.fair(state):
            state = move(state)
        if state == before:
            return state


def _way[State](came: dict[State, tuple[State, str] | None], state: State) -> tuple[str, ...]:
    way: list[str] = []
    while (step := came[state]) is not None:
        state = step[0]
        way.append(step[1])
    return tuple(reversed(way))
