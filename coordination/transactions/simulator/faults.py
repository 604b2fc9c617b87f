"""The faults to inject into a simulation run.

They are generated from the seed as a list, so that a failing run can be reduced to fewer faults.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from enum import StrEnum

from coordination.transactions.simulator.rng import SeededRandom

FAULTS_END_US = 20_000_000
"""The simulation time at which faults end: crashed servers restart and partitions heal by then."""


class FaultKind(StrEnum):
    """The kinds of failure that the simulator injects."""

    MESSAGE_LOST = "message lost"
    MESSAGE_DUPLICATED = "message duplicated"
    MESSAGE_LATE = "message late"
    MESSAGE_REORDERED = "message reordered"
    """A message overtook an earlier message to the same process.

    This kind is only a side effect of delays, and is never injected directly.
    """
    PARTITION = "partition"
    CRASH = "crash"
    """A process crashes before or after one of its steps, and loses its memory."""
    PAUSE = "pause"
    """A process stops, and later continues without noticing the pause."""
    STATEMENT_LOST = "statement lost"
    """A statement never reached its server. The sender does not know whether it ran."""
    REPLY_LOST = "reply lost"
    """A statement ran, but its reply was lost. The sender does not know whether it ran."""
    DATABASE_CRASH = "database crash"
    """A database crashes and loses its unflushed commits and all sessions. Prepared transactions
    survive.
    """
    CLOCK_JUMP = "clock jump"
    FOREIGN_ENDING = "foreign ending"
    """An operator finishes a prepared branch manually. Only this fault may break atomicity."""

    @property
    def word(self) -> str:
        """The fault kind's name on the command line and in URLs, such as `message-late`."""
        return self.value.replace(" ", "-")


INJECTABLE = tuple([kind for kind in FaultKind if kind is not FaultKind.MESSAGE_REORDERED])
KINDS = {kind.word: kind for kind in INJECTABLE}
"""The kinds that can be injected, keyed by their command-line names."""

BY_MESSAGE = (FaultKind.MESSAGE_LOST, FaultKind.MESSAGE_DUPLICATED, FaultKind.MESSAGE_LATE)
BY_STEP = (FaultKind.CRASH, FaultKind.PAUSE, FaultKind.STATEMENT_LOST, FaultKind.REPLY_LOST)
BY_TIME = (
    FaultKind.PARTITION,
    FaultKind.DATABASE_CRASH,
    FaultKind.CLOCK_JUMP,
    FaultKind.FOREIGN_ENDING,
)


@dataclass(frozen=True, slots=True)
class Fault:
    """One failure that the simulator plans to inject, such as a crash or a lost message.

    The fault does not occur if the simulation ends before the message, step or time given by `at`.
    """

    kind: FaultKind
    at: int
    """When the fault occurs: a message number, a step number or a time, depending on `kind`.

    A message fault gives the number of the message, and a fault in a process's step gives the
    number of that step. Both count from 1. Other kinds give the simulation time in µs.
    """
    target: tuple[str, ...] = ()
    """The names of what the fault affects: a process, a database, or one side of a network
    partition.
    """
    span_us: int = 0
    """How long the fault lasts. For a clock jump, the size of the jump (negative if backwards)."""
    after: bool = False
    """For a fault at a step of a process: whether it strikes after the step instead of before.

    The fault in which an operator finishes a prepared branch by hand reuses this field: True means
    that the operator commits, and False that the operator rolls back.
    """

    def __str__(self) -> str:
        where = "+".join(self.target)
        if self.kind in BY_MESSAGE:
            at = f"message {self.at}"
        elif self.kind in BY_STEP:
            at = f"{where}, {'after' if self.after else 'before'} step {self.at}"
        else:
            at = f"{where} at {self.at / 1000:g} ms"
        span = f" for {self.span_us / 1000:g} ms" if self.span_us else ""
        return f"{self.kind}: {at}{span}"


@dataclass(frozen=True, slots=True, kw_only=True)
class FaultSpace:
    """The kinds of fault that are possible in a scenario, and their possible targets.

    `databases` names the databases that can crash, `clocks` the clocks that can jump, and
    `prepared` the databases in which an operator can finish a prepared branch by hand.
    """

    kinds: tuple[FaultKind, ...]
    processes: tuple[str, ...]
    databases: tuple[str, ...] = ()
    clocks: tuple[str, ...] = ()
    prepared: tuple[str, ...] = ()
    messages: tuple[int, ...] = (3, 6, 14)
    """Upper bounds for choosing which message of a run a fault affects.

    For each fault, one bound is picked at random, and then a message number up to that bound.
    """
    steps: tuple[int, ...] = (2, 5, 12)
    """Upper bounds for choosing which step of a process a fault affects.

    For each fault, one bound is picked at random, and then a step number up to that bound.
    """
    scales_us: tuple[int, ...] = (10_000, 60_000, 1_000_000, 12_000_000)
    """Upper bounds for the random start times and durations of faults.

    For each time or duration, one bound is picked at random, and then a value below that bound.
    """
    count_bounds: tuple[int, ...] = (2, 6, 14)
    """Upper bounds for the random number of faults to inject into one simulation run."""

    def targets(self, kind: FaultKind) -> tuple[str, ...]:
        """Return the possible targets for a kind of fault."""
        if kind in BY_STEP:
            return self.processes
        if kind is FaultKind.DATABASE_CRASH:
            return self.databases
        return self.clocks if kind is FaultKind.CLOCK_JUMP else self.prepared


def draw_faults(rng: SeededRandom, space: FaultSpace) -> tuple[Fault, ...]:
    """Generate the random faults for one simulation run.

    The number and kinds of faults vary between runs, so that some runs test a single kind.
    """
    if rng.percent(4):
        return ()
    kinds: Sequence[FaultKind] = space.kinds
    if rng.percent(50):
        kinds = [rng.pick(kinds) for _ in range(1 + rng.below(3))]
    count = 1 + rng.below(rng.pick(space.count_bounds))
    return tuple([_draw_fault(rng, space, rng.pick(kinds)) for _ in range(count)])


def _draw_fault(rng: SeededRandom, space: FaultSpace, kind: FaultKind) -> Fault:
    span_us = 1_000 + rng.below(rng.pick(space.scales_us))
    if kind in BY_MESSAGE:
        return Fault(kind, 1 + rng.below(rng.pick(space.messages)), span_us=_if_late(kind, span_us))
    if kind is FaultKind.PARTITION:
        names = space.processes + space.databases
        side = tuple([name for name in names if rng.percent(50)]) or names[:1]
        return Fault(kind, rng.below(rng.pick(space.scales_us)), side, span_us)
    target = (rng.pick(space.targets(kind)),)
    if kind in BY_STEP:
        after = rng.percent(50)
        return Fault(kind, 1 + rng.below(rng.pick(space.steps)), target, span_us, after)
    at_us = rng.below(rng.pick(space.scales_us))
    if kind is FaultKind.CLOCK_JUMP:
        jump_us = rng.below(rng.pick((1_000_000, 15_000_000, 600_000_000)))
        return Fault(kind, at_us, target, jump_us if rng.percent(60) else -jump_us)
    after = rng.percent(50)
    return Fault(kind, at_us, target, span_us if kind is FaultKind.DATABASE_CRASH else 0, after)


def _if_late(kind: FaultKind, span_us: int) -> int:
    return span_us if kind is FaultKind.MESSAGE_LATE else 0
