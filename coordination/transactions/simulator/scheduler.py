"""The simulator's core: an event queue in virtual time, a network, and fault injection.

Running a database statement and receiving its reply are one event, which halves the number of
events. This hides no race condition, because no other process can observe the sender while it waits
for the reply.
"""

from collections.abc import Callable, Sequence
from heapq import heappop, heappush
from typing import Any, Protocol

from coordination.transactions.simulator.events import (
    NO_DETAILS,
    EventKind,
    FaultDetails,
    TraceEvent,
)
from coordination.transactions.simulator.faults import (
    BY_MESSAGE,
    BY_STEP,
    FAULTS_END_US,
    Fault,
    FaultKind,
)
from coordination.transactions.simulator.processes import (
    ConnectionBroken,
    SimulatedProcess,
    SimulatedServer,
    SimulatedTask,
    TaskSteps,
)
from coordination.transactions.simulator.rng import SeededRandom

Hops = tuple[tuple[int, int], ...]
REPLY_TIMEOUT_US = 30_000
"""How long a simulated process waits for a server's reply, in virtual microseconds."""
DUPLICATE_DELAYS_US = (0, 0, 10_000, 50_000, 2_000_000)
"""The delays, in virtual microseconds, from which one is picked for a duplicated message."""
HOPS_US = ((200, 1_000), (200, 5_000), (200, 60_000))
"""The network profiles from which each run picks one, ordered from fast to busy.

Each is the minimum latency and the maximum extra latency of one message or statement, in
microseconds.
"""


class SimulatedWorld(Protocol):
    """One simulated transaction with its processes and servers, built by a protocol's adapter."""

    def find_violation(self) -> str | None:
        """Return the first invariant that is violated now, or None.

        Called after each event that sets `Simulation.changed`.
        """

    def done(self) -> bool:
        """Return whether the transaction has finished. Called when nothing is in progress."""

    def describe_unfinished(self) -> str:
        """Describe what keeps the transaction from finishing."""

    def finish_manually(self, server: str, *, commit: bool) -> bool:
        """Finish a prepared branch on a server, as an operator would.

        Return False if there is none.
        """


class Simulation:
    """One simulation run: its virtual clock, pending events, processes and injected faults.

    `fault_counts` counts the faults that occurred, `crashes` lists the steps at which a process
    crashed, and `broken` describes the first violated invariant. Any code that changes state that
    the invariants depend on must set `changed`.
    """

    def __init__(self, rng: SeededRandom, *, tracing: bool = False, hops_us: Hops = HOPS_US):
        self.rng = rng
        self.now_us = 0
        self.tracing = tracing
        self.trace: list[TraceEvent] = []
        self.processes: dict[str, SimulatedProcess] = {}
        self.servers: dict[str, SimulatedServer] = {}
        self.fault_counts: dict[FaultKind, int] = {}
        self.crashes: list[tuple[str, str, bool]] = []
        self.changed = False
        self.broken: str | None = None
        self.busy = 0
        """The number of running tasks and undelivered messages."""
        self.events = 0
        self.current: SimulatedTask | None = None
        """The task whose statement is running."""
        self.set_back_us = 0
        """The total time by which injected faults have set clocks back. Deadlines can expire this
        much later.
        """
        self.world: SimulatedWorld
        self._hop_min_us, self._hop_extra_us = rng.pick(hops_us)
        self._queue: list[tuple[int, int, Callable[..., None], tuple[Any, ...]]] = []
        self._order = 0
        self._messages = 0
        self._message_faults: dict[int, Fault] = {}
        self._partition_side: frozenset[str] | None = None

    # Time

    def at(self, at_us: int, operation: Callable[..., None], *args: Any) -> None:
        """Schedule a call at a virtual time."""
        self._order += 1
        heappush(self._queue, (at_us, self._order, operation, args))

    def run(self, until_us: int) -> bool:
        """Run until the scenario is done, an invariant fails or time runs out.

        Return True if done.
        """
        queue, world = self._queue, self.world
        while queue:
            at_us, _, operation, args = heappop(queue)
            if at_us > until_us + self.set_back_us:
                return False
            self.now_us = at_us
            self.events += 1
            operation(*args)
            if self.changed:
                self.changed = False
                self.broken = self.broken or world.find_violation()
            if self.broken is not None:
                return False
            if not self.busy and world.done():
                return True
        return False

    def hop_us(self) -> int:
        """Return a random network latency for the next message or statement."""
        return self._hop_min_us + self.rng.below(self._hop_extra_us)

    def record_event(
        self,
        kind: EventKind,
        who: str,
        what: str,
        whom: str = "",
        number: int = 0,
        *,
        details: FaultDetails = NO_DETAILS,
    ) -> None:
        """Add an event to the trace. Call this only if `tracing` is set."""
        self.trace.append(TraceEvent(self.now_us, kind, who, what, whom, number, details=details))

    # Tasks

    def start(self, process: SimulatedProcess, work: TaskSteps, message: object = None) -> None:
        """Start running the generator `work` as a new task of a simulated process."""
        task = SimulatedTask(process, work, message)
        process.tasks[task] = None
        self.busy += 1
        self._resume(task, None, None)

    def _resume(self, task: SimulatedTask, result: Any, error: Exception | None) -> None:
        if task.dead:
            return
        process = task.process
        if process.paused_until_us > self.now_us:
            self.at(process.paused_until_us, self._resume, task, result, error)
            return
        try:
            request = task.work.send(result) if error is None else task.work.throw(error)
        except StopIteration, ConnectionBroken:
            self._end_task(task)
            return
        if isinstance(request, int):
            self.at(self.now_us + request, self._resume, task, None, None)
            return
        process.steps = task.step = process.steps + 1
        fault = process.planned_faults.get(task.step) if process.planned_faults else None
        delay_us = self.hop_us()
        if fault is not None and not fault.after and self.now_us < FAULTS_END_US:
            if fault.kind is FaultKind.CRASH:
                self.crashes.append((process.name, request[1], False))
                self.crash(process, fault, request[1])
                return
            if fault.kind is FaultKind.PAUSE:
                delay_us += self.pause(process, fault, request[1])
        task.statement_in_flight = True
        self.at(self.now_us + delay_us, self._execute, task, request, fault)

    def _end_task(self, task: SimulatedTask) -> None:
        if not task.dead:
            task.dead = True
            self.busy -= 1
            del task.process.tasks[task]

    def _execute(self, task: SimulatedTask, request: Any, fault: Fault | None) -> None:
        server, name, operation, args = request
        completes, task.statement_in_flight, task.runs_after_crash = (
            task.runs_after_crash,
            False,
            False,
        )
        if task.dead and not completes:
            return
        if fault is not None and self.now_us >= FAULTS_END_US:
            fault = None
        process = task.process
        lost = fault is not None and fault.kind is FaultKind.STATEMENT_LOST
        if (
            lost
            or not server.up
            or (self._partition_side is not None and self._is_partitioned(process.name, server))
        ):
            self._time_out(task, server, name, FaultKind.STATEMENT_LOST if lost else None)
            return
        self.current = task
        error, result = None, None
        try:
            result = operation(*args)
        except Exception as raised:  # noqa: BLE001 - any error is passed to the statement's sender
            error = raised
        self.current = None
        if self.tracing:
            what = name if error is None else f"{name}: {type(error).__name__}"
            self.record_event(EventKind.STEP, process.name, what, server.name, task.step)
        if task.dead:
            return
        if fault is not None and self._inject_after_step(task, server, name, fault):
            return
        self._resume(task, result, error)

    def _inject_after_step(
        self, task: SimulatedTask, server: SimulatedServer, name: str, fault: Fault
    ) -> bool:
        """Inject a fault that takes effect after a task's statement has run on its server.

        Return True if the task never receives the reply, because the reply is lost or the process
        crashes.
        """
        if fault.kind is FaultKind.REPLY_LOST:
            self._time_out(task, server, name, fault.kind)
            return True
        if fault.after and fault.kind is FaultKind.CRASH:
            self.crashes.append((task.process.name, name, True))
            self.crash(task.process, fault, name)
            return True
        if fault.after and fault.kind is FaultKind.PAUSE:
            self.pause(task.process, fault, name)
        return False

    def _time_out(
        self, task: SimulatedTask, server: SimulatedServer, name: str, kind: FaultKind | None
    ) -> None:
        if kind is not None:
            details = FaultDetails(subject=name, peers=(server.name,))
            self.record_fault(kind, task.process.name, f"{kind}: {name} at {server.name}", details)
        elif self.tracing:
            what = f"{name}: no connection"
            self.record_event(EventKind.STEP, task.process.name, what, server.name, task.step)
        self.at(self.now_us + REPLY_TIMEOUT_US, self._resume, task, None, ConnectionBroken())

    # Messages

    def send(self, sender: str, to: Sequence[str], message: Any, label: str) -> None:
        """Send a message to one process, chosen at random from `to`. A fault may lose, delay or
        duplicate the message.
        """
        self._messages += 1
        number = self._messages
        fault = self._message_faults.get(number) if self._message_faults else None
        late_us = 0
        if fault is not None and self.now_us < FAULTS_END_US:
            details = FaultDetails(
                subject=label, span_us=fault.span_us, message=number, peers=tuple(to)
            )
            self.record_fault(
                fault.kind, sender, f"{fault.kind}: message {number}, {label}", details
            )
            if fault.kind is FaultKind.MESSAGE_LOST:
                return
            late_us = fault.span_us
            if fault.kind is FaultKind.MESSAGE_DUPLICATED:
                self._post(sender, to, message, label, number, self.rng.pick(DUPLICATE_DELAYS_US))
        self._post(sender, to, message, label, number, late_us)

    def _post(
        self,
        sender: str,
        recipients: Sequence[str],
        message: Any,
        label: str,
        number: int,
        late_us: int,
    ) -> None:
        to = recipients[0] if len(recipients) == 1 else self.rng.pick(recipients)
        if self.tracing:
            self.record_event(EventKind.SENT, sender, label, to, number)
        self.busy += 1
        late_us += self.hop_us()
        self.at(self.now_us + late_us, self._deliver, sender, to, message, label, number)

    def _deliver(self, sender: str, to: str, message: Any, label: str, number: int) -> None:
        self.busy -= 1
        process = self.processes[to]
        if self._partition_side is not None and (sender in self._partition_side) != (
            to in self._partition_side
        ):
            if self.tracing:
                what = f"cut off from {sender}: message {number} is lost"
                details = FaultDetails(subject=label, message=number, peers=(sender,))
                self.record_event(EventKind.FAULT, to, what, details=details)
            return
        if not process.up:
            if process.buffers_messages:
                self._buffer(process, message)
            return
        if process.paused_until_us > self.now_us:
            self.busy += 1
            self.at(process.paused_until_us, self._deliver, sender, to, message, label, number)
            return
        if number < process.latest_message:
            self.record_fault(
                FaultKind.MESSAGE_REORDERED,
                to,
                f"message {number} was overtaken",
                FaultDetails(subject=label, message=number),
            )
        else:
            process.latest_message = number
        if self.tracing:
            self.record_event(EventKind.RECEIVED, to, label, sender, number)
        process.receive(message)

    # Faults

    def plan_faults(self, faults: tuple[Fault, ...]) -> None:
        """Schedule the faults. If two target the same message or step, the first one is used."""
        for fault in faults:
            if fault.kind in BY_MESSAGE:
                self._message_faults.setdefault(fault.at, fault)
            elif fault.kind in BY_STEP:
                self.processes[fault.target[0]].planned_faults.setdefault(fault.at, fault)
            else:
                self.at(fault.at, self._inject_timed_fault, fault)

    def record_fault(self, kind: FaultKind, who: str, label: str, details: FaultDetails) -> None:
        """Count an injected fault that hit `who`, and add it to the trace if tracing is on."""
        self.fault_counts[kind] = self.fault_counts.get(kind, 0) + 1
        if self.tracing:
            self.trace.append(
                TraceEvent(self.now_us, EventKind.FAULT, who, label, fault=kind, details=details)
            )

    def _inject_timed_fault(self, fault: Fault) -> None:
        name = fault.target[0]
        if fault.kind is FaultKind.PARTITION:
            self._partition(fault)
        elif fault.kind is FaultKind.DATABASE_CRASH:
            self._crash_server(self.servers[name], fault.span_us)
        elif fault.kind is FaultKind.CLOCK_JUMP:
            self._jump_clock(self.servers[name], fault.span_us)
        elif self.world.finish_manually(name, commit=fault.after):
            label = f"an operator {'commits' if fault.after else 'rolls back'} the branch manually"
            self.record_fault(fault.kind, name, label, FaultDetails(after=fault.after))

    def _partition(self, fault: Fault) -> None:
        if self._partition_side is None:
            self._partition_side = frozenset(fault.target)
            details = FaultDetails(span_us=fault.span_us, peers=fault.target)
            self.record_fault(
                fault.kind, "network", f"{' + '.join(fault.target)} | the rest", details
            )
            self.at(min(self.now_us + fault.span_us, FAULTS_END_US), self._heal)

    def _heal(self) -> None:
        self._partition_side = None
        if self.tracing:
            self.record_event(EventKind.FAULT, "network", "heals")

    def _is_partitioned(self, process: str, server: SimulatedServer) -> bool:
        return self._partition_side is not None and (process in self._partition_side) != (
            server.name in self._partition_side
        )

    def _jump_clock(self, server: SimulatedServer, jump_us: int) -> None:
        server.offset_us += jump_us
        self.set_back_us += max(0, -jump_us)
        self.record_fault(
            FaultKind.CLOCK_JUMP,
            server.name,
            f"its clock jumps by {jump_us / 1000:g} ms",
            FaultDetails(span_us=jump_us),
        )
        if server.on_clock_jump is not None:
            server.on_clock_jump()

    def pause(self, process: SimulatedProcess, fault: Fault, step: str) -> int:
        """Pause a simulated process before or after `step`, as `fault` specifies.

        Return the length of the pause in microseconds.
        """
        until_us = min(self.now_us + fault.span_us, FAULTS_END_US)
        process.paused_until_us = max(process.paused_until_us, until_us)
        label = f"pauses {_position(fault, step)}, {fault.span_us / 1000:g} ms"
        details = FaultDetails(subject=step, after=fault.after, span_us=fault.span_us)
        self.record_fault(FaultKind.PAUSE, process.name, label, details)
        return until_us - self.now_us

    def crash(self, process: SimulatedProcess, fault: Fault, step: str) -> None:
        """Crash a process before or after a step, and schedule its restart."""
        details = FaultDetails(subject=step, after=fault.after, span_us=fault.span_us)
        self.record_fault(
            FaultKind.CRASH, process.name, f"crashes {_position(fault, step)}", details
        )
        process.up = False
        process.generation += 1
        for task in list(process.tasks):
            self._end_task(task)
            # A statement in flight may still run, and an unacknowledged message may be redelivered.
            task.runs_after_crash = task.statement_in_flight and self.rng.percent(50)
            if task.message is not None and self.rng.percent(70):
                self._buffer(process, task.message)
        self.at(min(self.now_us + fault.span_us, FAULTS_END_US), self._restart, process)

    def _buffer(self, process: SimulatedProcess, message: Any) -> None:
        process.buffered.append(message)
        self.busy += 1

    def _restart(self, process: SimulatedProcess) -> None:
        process.up = True
        process.paused_until_us = 0
        if self.tracing:
            self.record_event(EventKind.STATE, process.name, "up again")
        if process.boot is not None:
            process.boot()
        buffered, process.buffered = process.buffered, []
        self.busy -= len(buffered)
        for message in buffered:
            process.receive(message)

    def _crash_server(self, server: SimulatedServer, span_us: int) -> None:
        if not server.up:
            return
        server.up = False
        server.generation += 1
        self.record_fault(
            FaultKind.DATABASE_CRASH, server.name, "crashes", FaultDetails(span_us=span_us)
        )
        if server.on_crash is not None:
            server.on_crash()
        self.at(min(self.now_us + span_us, FAULTS_END_US), self._restart_server, server)

    def _restart_server(self, server: SimulatedServer) -> None:
        server.up = True
        if self.tracing:
            self.record_event(EventKind.STATE, server.name, "up again")


def _position(fault: Fault, step: str) -> str:
    return f"{'after' if fault.after else 'before'} {step or 'a step'}"
