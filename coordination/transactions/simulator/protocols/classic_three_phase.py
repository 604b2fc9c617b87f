"""Textbook three-phase commit with timeouts. It survives crashes, but not network partitions.

A site is the coordinator or a participant. After a restart, a site asks the others for the outcome.
The protocol is safe only if all of these hold:

- Messages arrive exactly once and within a time limit.
- A site that does not respond has really crashed.
- A broadcast is sent to either all sites or none.
"""

from dataclasses import replace
from typing import Any

from coordination.transactions.simulator.events import EventKind
from coordination.transactions.simulator.faults import FAULTS_END_US, FaultKind, FaultSpace
from coordination.transactions.simulator.processes import SimulatedProcess
from coordination.transactions.simulator.protocols.classic_three_phase_states import (
    COORDINATOR,
    FINAL,
    PARTICIPANT,
    SiteState,
    SiteTransition,
    SiteTrigger,
)
from coordination.transactions.simulator.rng import SeededRandom
from coordination.transactions.simulator.scheduler import Simulation

HOPS_US = ((5_000, 10_000),)
COORDINATOR_TIMEOUT_US = 60_000
"""The coordinator's timeout for votes and acks, which is more than one round trip."""
PARTICIPANT_TIMEOUT_US = 100_000
"""How long a participant waits for the coordinator. This exceeds the coordinator's own timeout by
more than the latency of one message.
"""
ASK_AGAIN_US = 200_000
MESSAGES = (FaultKind.MESSAGE_LOST, FaultKind.MESSAGE_DUPLICATED, FaultKind.MESSAGE_LATE)
KINDS = (FaultKind.CRASH, FaultKind.PAUSE, FaultKind.PARTITION, *MESSAGES)


class ClassicSite:
    """The coordinator or one participant of textbook three-phase commit.

    It has a durable state, and remembers the messages it has received since it last started.
    """

    def __init__(self, world: ClassicWorld, name: str, state: SiteState) -> None:
        self.world, self.sim = world, world.sim
        self.name, self.state = name, state
        self.first = True
        """For the coordinator: whether it has yet to request the votes."""
        self.recovering = False
        self.received: dict[str, set[str]] = {"yes": set(), "ack": set()}
        self.process = SimulatedProcess(name, self._receive, buffers_messages=False)
        self.process.boot = self._booted
        world.sim.processes[name] = self.process

    @property
    def table(self) -> dict[tuple[SiteState, SiteTrigger], SiteTransition]:
        """The transition table for this site's role, keyed by (state, trigger)."""
        return COORDINATOR if self.name == "c" else PARTICIPANT

    # Events

    def begin(self) -> None:
        """Start the transaction by requesting the participants' votes. Only for the coordinator."""
        if self.process.up and self.first:
            self.step(self._request_votes)

    def _request_votes(self) -> list[tuple[str, str]]:
        self.first = False
        self._wait(COORDINATOR_TIMEOUT_US)
        return [(name, SiteTrigger.CAN_COMMIT) for name in self.world.others(self.name)]

    def _receive(self, message: tuple[str, str]) -> None:
        sender, text = message
        self.step(lambda: self._handle_message(sender, text))

    def _booted(self) -> None:
        self.received = {"yes": set(), "ack": set()}
        self.first = False
        self.recovering = True
        self.step(self._recover)

    def _timeout(self, generation: int, state: SiteState) -> None:
        if generation != self.process.generation or state is not self.state:
            return
        if self.process.paused_until_us > self.sim.now_us:
            self.sim.at(self.process.paused_until_us, self._timeout, generation, state)
        else:
            self.step(lambda: self._transition(SiteTrigger.TIMEOUT))

    # Steps

    def step(self, act: Any) -> None:
        """Run `act` as one atomic protocol step, and send the messages that it returns.

        An injected fault can crash this coordinator or participant before or after the step.
        """
        process = self.process
        process.steps += 1
        fault = process.planned_faults.get(process.steps)
        if fault is not None and self.sim.now_us >= FAULTS_END_US:
            fault = None
        if fault is not None and not fault.after and fault.kind is FaultKind.CRASH:
            self.sim.crash(process, fault, "")
            return
        sends = act()
        if fault is not None and fault.kind is FaultKind.CRASH:
            self._send(sends[: self.world.sent_before_crash(len(sends))])
            self.sim.crash(process, fault, "")
            return
        self._send(sends)
        if fault is not None:
            self.sim.pause(
                process, replace(fault, after=True), ""
            )  # a site only pauses between steps

    def _send(self, sends: list[tuple[str, str]]) -> None:
        for to, text in sends:
            self.sim.send(self.name, (to,), (self.name, text), text)

    def _handle_message(self, sender: str, text: str) -> list[tuple[str, str]]:
        if text == SiteTrigger.OUTCOME_QUERY:
            return [(sender, self._outcome_message())] if self.state in FINAL else []
        if text in self.received:
            self.received[text].add(sender)
            cause = SiteTrigger.ALL_YES if text == "yes" else SiteTrigger.ALL_ACKS
            is_complete = len(self.received[text]) == len(self.world.others("c"))
            return self._transition(cause) if is_complete else []
        cause = SiteTrigger(text)
        if cause is SiteTrigger.CAN_COMMIT and self.name in self.world.no_voters:
            cause = SiteTrigger.CAN_COMMIT_NO
        return self._transition(cause)

    def _outcome_message(self) -> str:
        return SiteTrigger.DO_COMMIT if self.state is SiteState.COMMITTED else SiteTrigger.ABORT

    def _recover(self) -> list[tuple[str, str]]:
        if self.name != "c" and self.state not in FINAL:
            generation = self.process.generation
            self.sim.at(self.sim.now_us + ASK_AGAIN_US, self._ask_again, generation)
        return self._transition(SiteTrigger.RECOVERED)

    def _ask_again(self, generation: int) -> None:
        if generation == self.process.generation and self.state not in FINAL:
            self.step(self._recover)

    def _transition(self, cause: SiteTrigger) -> list[tuple[str, str]]:
        move = self.table.get((self.state, cause))
        if move is None:
            return []
        self._set_state(move.to)
        if not move.send:
            return []
        to = ["c"] if move.send in ("yes", "no", "ack") else self.world.others(self.name)
        return [(name, str(move.send)) for name in to]

    def _set_state(self, state: SiteState) -> None:
        if state is self.state:
            return
        self.world.violation = self.world.violation or self._transition_violation(state)
        self.state = state
        self.sim.changed = True
        if self.sim.tracing:
            self.sim.record_event(
                EventKind.STATE, self.name, state.value, number=self.process.steps
            )
        if state not in FINAL and not self.recovering:
            self._wait(COORDINATOR_TIMEOUT_US if self.name == "c" else PARTICIPANT_TIMEOUT_US)

    def _transition_violation(self, state: SiteState) -> str | None:
        return f"{self.name} went from {self.state} to {state}" if self.state in FINAL else None

    def _wait(self, wait_us: int) -> None:
        generation = self.process.generation
        self.sim.at(self.sim.now_us + wait_us, self._timeout, generation, self.state)


class ClassicWorld:
    """One simulated transaction of textbook three-phase commit.

    It has a coordinator `c` and participants `p1`, `p2`, ... The network does not buffer messages
    for a site that is down.
    """

    def __init__(self, sim: Simulation, rng: SeededRandom, *, atomic_broadcasts: bool) -> None:
        self.sim, self.rng = sim, rng
        self.atomic_broadcasts = atomic_broadcasts
        self.violation: str | None = None
        self.coordinator = ClassicSite(self, "c", SiteState.WAITING)
        names = [f"p{number}" for number in range(1, 3 + rng.below(2))]
        self.participants = [ClassicSite(self, name, SiteState.IDLE) for name in names]
        self.sites = [self.coordinator, *self.participants]
        self.no_voters = {name for name in names if rng.percent(5)}
        sim.at(0, self.coordinator.begin)

    def others(self, name: str) -> list[str]:
        """Return the names of all sites (the coordinator and the participants) except `name`."""
        return [site.name for site in self.sites if site.name != name]

    def sent_before_crash(self, sends: int) -> int:
        """Return how many messages of a broadcast are sent before the sender crashes."""
        return sends if self.atomic_broadcasts else self.rng.below(sends + 1)

    def find_violation(self) -> str | None:
        """Return the first invariant that is violated now, or None."""
        if self.violation is not None:
            return self.violation
        committed = [site.name for site in self.sites if site.state is SiteState.COMMITTED]
        aborted = [site.name for site in self.sites if site.state is SiteState.ABORTED]
        if committed and aborted:
            return f"{' and '.join(committed)} committed, {' and '.join(aborted)} aborted"
        if committed and self.no_voters:
            return f"committed although {' and '.join(sorted(self.no_voters))} voted no"
        return None

    def done(self) -> bool:
        """Return whether the coordinator and all participants that began work have finished."""
        return all(site.state in FINAL or site.state is SiteState.IDLE for site in self.sites)

    def describe_unfinished(self) -> str:
        """Describe what keeps the transaction from finishing."""
        return ", ".join(f"{site.name} {site.state}" for site in self.sites)

    def finish_manually(self, server: str, *, commit: bool) -> bool:
        """Return False. This protocol does not model manual intervention."""
        del server, commit
        return False


class ClassicThreePhaseAdapter:
    """Builds the simulator's scenarios for textbook three-phase commit (`3pc-classic`).

    Args:
        kinds: The faults to inject. The default is every kind that this protocol models.
        atomic_broadcasts: Whether a crashing site sends either all of a broadcast or none of it.
    """

    name = "3pc-classic"
    hops_us = HOPS_US
    bound_us = 2_000_000

    def __init__(
        self, kinds: tuple[FaultKind, ...] | None = None, *, atomic_broadcasts: bool = True
    ) -> None:
        self.kinds = frozenset((*KINDS, FaultKind.MESSAGE_REORDERED) if kinds is None else kinds)
        self.atomic_broadcasts = atomic_broadcasts
        self._planned = KINDS if kinds is None else kinds

    def build(self, sim: Simulation, rng: SeededRandom) -> ClassicWorld:
        """Build a random transaction."""
        return ClassicWorld(sim, rng, atomic_broadcasts=self.atomic_broadcasts)

    def fault_space(self, sim: Simulation) -> FaultSpace:
        """Return the faults that are possible in the scenario."""
        return FaultSpace(
            kinds=self._planned,
            processes=tuple(sim.processes),
            messages=(6, 14),
            steps=(2, 4, 6),
            scales_us=(20_000, 80_000, 200_000, 1_000_000),
        )
