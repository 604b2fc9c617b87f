"""Defines faults for the lab page, which simulates two commit protocols under the same failure.

The protocols have different processes and steps, so a shared fault is defined by a role and a stage
of the transaction, such as "the coordinator crashes after the last vote". The injection point for
each protocol is found by locating that stage in a run without faults.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from enum import StrEnum
from typing import Final

from coordination.transactions.simulator.events import EventKind, TraceEvent
from coordination.transactions.simulator.faults import BY_TIME, Fault, FaultKind
from coordination.transactions.simulator.run import SimulationRun

from .lanes import CLASSIC_COORDINATOR, LOG

CLASSIC: Final = "3pc-classic"
CLASSIC_HOPS_US: Final = ((1_250, 2_500),)
"""The simulated network latencies for textbook three-phase commit.

They make it collect its votes as fast as Concord's protocols do, so that one fault can hit both
compared protocols at the same time.
"""
PARTITION_US, CRASH_US, OUTAGE_US = 300_000, 200_000, 16_000_000

Aim = tuple[Fault, int]
"""A pair of a fault to inject and the time, in microseconds, at which its target stage ends.

The target stage is the part of the transaction in which the fault must occur. The fault is
scheduled for the start of that stage. The end time is 0 if a step or a message triggers the fault.
"""


class SharedFault(StrEnum):
    """A fault to inject into both compared protocols, as named by the URL parameter `fault`."""

    PARTITION = "partition"
    COORDINATOR_CRASH = "coordinator-crash"
    LOG_OUTAGE = "log-outage"
    LOST_VOTE = "lost-vote"
    EARLY_LOG_OUTAGE = "early-log-outage"


def aim_shared_fault(shared: SharedFault, baselines: Sequence[SimulationRun]) -> list[Fault]:
    """Return the concrete fault to inject into each protocol, given their fault-free runs.

    A fault that is triggered by time occurs at the same instant in both runs, if there is a moment
    at which both are in the targeted stage of the transaction.
    """
    aims = [
        (_aim_at_classic if run.protocol == CLASSIC else _aim_at_engine)(shared, run)
        for run in baselines
    ]
    stages = [(fault.at, end_us) for fault, end_us in aims if fault.kind in BY_TIME]
    start_us = max([start for start, _ in stages], default=0)
    end_us = min([end for _, end in stages], default=0)
    return [
        replace(fault, at=(start_us + end_us if start_us < end_us else fault.at + own_end_us) // 2)
        if fault.kind in BY_TIME
        else fault
        for fault, own_end_us in aims
    ]


def _aim_at_engine(shared: SharedFault, run: SimulationRun) -> Aim:
    def steps(name: str) -> list[TraceEvent]:
        return [event for event in run.trace if event.what == name]

    prepares, votes = steps("branch.prepare"), steps("branch.vote")
    prepared_us, last_vote = prepares[-1].at_us, votes[-1]
    databases = sorted(event.whom for event in prepares)
    match shared:
        case SharedFault.PARTITION:
            later = [e for e in run.trace if e.whom == databases[-1] and e.at_us > prepared_us]
            fault = Fault(FaultKind.PARTITION, prepared_us, (databases[-1],), PARTITION_US)
            return fault, (later or [last_vote])[0].at_us
        case SharedFault.COORDINATOR_CRASH:
            return Fault(FaultKind.CRASH, last_vote.number, (last_vote.who,), CRASH_US, True), 0
        case SharedFault.LOG_OUTAGE:
            return Fault(FaultKind.DATABASE_CRASH, prepared_us, (LOG,), OUTAGE_US), last_vote.at_us
        case SharedFault.LOST_VOTE:
            step = next(event for event in prepares if event.whom == databases[0])
            return Fault(FaultKind.REPLY_LOST, step.number, (step.who,)), 0
        case SharedFault.EARLY_LOG_OUTAGE:
            working = [e.at_us for e in steps("branch.enter") if e.at_us < votes[0].at_us]
            return Fault(FaultKind.DATABASE_CRASH, working[-1], (LOG,), CRASH_US), votes[0].at_us


def _aim_at_classic(shared: SharedFault, run: SimulationRun) -> Aim:
    """Return the concrete fault that simulates `shared` in textbook three-phase commit.

    Also return the time before which the fault must occur, or 0 if it is not triggered by time.
    `run` is a run without faults. This protocol's coordinator has no separate database, so an
    outage of the coordinator's database is simulated as a coordinator crash.
    """

    def first(kind: EventKind, who: str, what: str) -> TraceEvent:
        return next(e for e in run.trace if (e.kind, e.who, e.what) == (kind, who, what))

    coordinator = (CLASSIC_COORDINATOR,)
    last_vote = first(EventKind.STATE, CLASSIC_COORDINATOR, "pre-committed")
    match shared:
        case SharedFault.PARTITION:
            fault = Fault(FaultKind.PARTITION, last_vote.at_us, ("p2",), PARTITION_US)
            return fault, first(EventKind.RECEIVED, "p2", "pre-commit").at_us
        case SharedFault.COORDINATOR_CRASH:
            return Fault(FaultKind.CRASH, last_vote.number, coordinator, CRASH_US, True), 0
        case SharedFault.LOG_OUTAGE:
            return Fault(FaultKind.CRASH, last_vote.number, coordinator, OUTAGE_US), 0
        case SharedFault.LOST_VOTE:
            return Fault(FaultKind.MESSAGE_LOST, first(EventKind.SENT, "p1", "yes").number), 0
        case SharedFault.EARLY_LOG_OUTAGE:
            return Fault(FaultKind.CRASH, last_vote.number - 1, coordinator, CRASH_US), 0
