"""Simulate a commit protocol with many random fault schedules.

The first schedule that breaks a guarantee is reduced to a minimal set of faults.
"""

from __future__ import annotations

import threading
from dataclasses import dataclass
from typing import Final

from coordination.transactions.simulator.many_seeds import Campaign, run_campaign
from coordination.transactions.simulator.protocols import adapter
from coordination.transactions.simulator.run import SimulationRun
from coordination.transactions.simulator.shrinker import shrink

SCHEDULES: Final = 1_000
"""The number of simulated runs per protocol. The slowest protocol needs about 1 s of CPU time."""
_campaign_lock = threading.Lock()


@dataclass(frozen=True, slots=True, kw_only=True)
class LabCampaign:
    """The result of simulating one protocol with many random fault schedules.

    `smallest` is a run that breaks a guarantee with a minimal set of faults, if any run did.
    """

    campaign: Campaign
    smallest: SimulationRun | None

    @property
    def faults(self) -> int:
        """The total number of faults that were triggered."""
        return sum(self.campaign.fault_counts.values())


def run_schedules(protocol: str, seed: int) -> LabCampaign:
    """Simulate one protocol with `SCHEDULES` random fault schedules, starting at `seed`."""
    simulated = adapter(protocol)
    campaign = run_campaign(simulated, schedules=SCHEDULES, seed=seed)
    smallest = shrink(simulated, campaign.violations[0]) if campaign.violations else None
    return LabCampaign(campaign=campaign, smallest=smallest)


def run_campaigns(protocols: tuple[str, ...], seed: int) -> list[LabCampaign] | None:
    """Simulate each protocol with many random fault schedules.

    Return None if another request is already doing so, because concurrent simulations would starve
    the web process of CPU time.
    """
    if not _campaign_lock.acquire(blocking=False):
        return None
    try:
        return [run_schedules(protocol, seed) for protocol in protocols]
    finally:
        _campaign_lock.release()
