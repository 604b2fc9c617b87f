"""The parts of a simulation: processes that can crash, their tasks, and servers that store data."""

from collections.abc import Callable, Generator
from typing import Any

from coordination.transactions.simulator.faults import Fault


class ConnectionBroken(Exception):
    """The connection broke, so the outcome of a statement is unknown."""


class SimulatedServer:
    """A database or store that runs statements. Its flushed data survives a crash.

    `generation` counts its crashes, each of which ends all sessions. `offset_us` is its clock's
    error. `on_crash` discards the unflushed data.
    """

    __slots__ = ("generation", "name", "offset_us", "on_clock_jump", "on_crash", "up")

    def __init__(self, name: str) -> None:
        self.name = name
        self.up = True
        self.generation = 0
        self.offset_us = 0
        self.on_crash: Callable[[], None] | None = None
        self.on_clock_jump: Callable[[], None] | None = None


StatementRequest = tuple[SimulatedServer, str, Callable[..., Any], tuple[Any, ...]]
"""A task's request to run a statement on a simulated server.

The tuple holds the server, the name of the step, the function to call and its arguments.
"""

TaskSteps = Generator[StatementRequest | int, Any, Any]
"""The generator that implements a simulated task.

It yields a `StatementRequest` and receives the result or `ConnectionBroken`, or it yields a number
of microseconds to sleep. The task's process can crash at any yield.
"""


class SimulatedTask:
    """One unit of work that is running in a simulated process.

    `message` is the message that started the task, if any. If the process crashes, that message may
    be delivered again.
    """

    __slots__ = (
        "dead",
        "message",
        "process",
        "runs_after_crash",
        "statement_in_flight",
        "step",
        "work",
    )

    def __init__(self, process: SimulatedProcess, work: TaskSteps, message: object) -> None:
        self.process = process
        self.work = work
        self.message = message
        self.dead = False
        self.statement_in_flight = False
        """Whether the task has sent a statement that has not run yet."""
        self.runs_after_crash = False
        """Whether the statement in flight will still run although the process has crashed."""
        self.step = 0
        """The step number of this task's latest statement.

        A process numbers the statements of all its tasks from 1, so that a fault can target one.
        """

    @property
    def gone(self) -> bool:
        """Whether the task is dead and no statement that it sent can still run on a server."""
        return self.dead and not self.runs_after_crash


class SimulatedProcess:
    """A process that runs tasks and receives messages. A crash loses all its tasks.

    With `buffers_messages`, messages wait while the process is down, as they do at a broker.
    Otherwise they are lost.
    """

    __slots__ = (
        "boot",
        "buffered",
        "buffers_messages",
        "generation",
        "latest_message",
        "name",
        "paused_until_us",
        "planned_faults",
        "receive",
        "steps",
        "tasks",
        "up",
    )

    def __init__(
        self, name: str, receive: Callable[[Any], None], *, buffers_messages: bool = True
    ) -> None:
        self.name = name
        self.receive = receive
        self.boot: Callable[[], None] | None = None
        self.buffers_messages = buffers_messages
        self.up = True
        self.paused_until_us = 0
        self.generation = 0
        self.steps = 0
        self.planned_faults: dict[int, Fault] = {}
        self.tasks: dict[SimulatedTask, None] = {}
        self.buffered: list[Any] = []
        self.latest_message = 0
        """The highest number among the messages that this process has received.

        A message that arrives with a lower number was reordered.
        """
