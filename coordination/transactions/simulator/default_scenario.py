"""A fixed simulation scenario for each protocol, to demonstrate faults that the user selects."""

from collections.abc import Sequence

from coordination.transactions.simulator.faults import FaultSpace
from coordination.transactions.simulator.rng import SeededRandom
from coordination.transactions.simulator.run import ProtocolAdapter
from coordination.transactions.simulator.scheduler import Hops, SimulatedWorld, Simulation


class FixedChoices(SeededRandom):
    """A replacement for `SeededRandom` whose choices are fixed, whatever the seed."""

    __slots__ = ()

    def below(self, bound: int) -> int:
        """Return the middle of [0, bound)."""
        return (bound - 1) // 2

    def percent(self, share: int) -> bool:
        """Return False for any probability (`share`), so that nothing happens by chance."""
        del share
        return False

    def pick[Item](self, items: Sequence[Item]) -> Item:
        """Return the first item."""
        return items[0]


class DefaultScenario:
    """Wraps a protocol's simulator adapter so that every seed builds the same transaction.

    The seed only affects the network latencies. These come from `hops_us` if it is given, and
    otherwise from the protocol's fastest network profile.
    """

    def __init__(self, adapter: ProtocolAdapter, *, hops_us: Hops | None = None) -> None:
        self._adapter = adapter
        self.name = adapter.name
        self.hops_us = hops_us or adapter.hops_us[:1]
        self.bound_us = adapter.bound_us
        self.kinds = adapter.kinds

    def build(self, sim: Simulation, rng: SeededRandom) -> SimulatedWorld:
        """Add the protocol's processes and servers to `sim`, using fixed choices, not `rng`."""
        del rng
        return self._adapter.build(sim, FixedChoices(0))

    def fault_space(self, sim: Simulation) -> FaultSpace:
        """Return the faults that are possible in the scenario."""
        return self._adapter.fault_space(sim)
