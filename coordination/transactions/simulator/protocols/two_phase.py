"""Simulated two-phase commit, in which the outcome is a write-once value.

The scenarios cover every supported mix of branch modes (such as xa and tcc) and protocol roles
(such as one-phase).
"""

from coordination.transactions.core.types import Form, Mode, Protocol
from coordination.transactions.simulator.engine.rules import EngineRules
from coordination.transactions.simulator.engine.transaction_shapes import (
    BranchKind,
    TransactionShape,
)
from coordination.transactions.simulator.engine.transition_cache import TransitionCache
from coordination.transactions.simulator.engine.world import EngineWorld
from coordination.transactions.simulator.faults import INJECTABLE, FaultKind, FaultSpace
from coordination.transactions.simulator.rng import SeededRandom
from coordination.transactions.simulator.scheduler import HOPS_US, Simulation

XA, TCC = BranchKind(Mode.XA), BranchKind(Mode.TCC)
LAST, ONE_PHASE = BranchKind(Mode.XA, Form.LAST), BranchKind(Mode.XA, Form.ONE_PHASE)

SHAPES = (
    TransactionShape((XA, XA)),
    TransactionShape((XA, XA)),
    TransactionShape((XA, XA, XA)),
    TransactionShape((XA, TCC)),
    TransactionShape((XA, TCC)),
    TransactionShape((TCC, TCC)),
    TransactionShape((TCC, TCC), inline=True),
    TransactionShape((XA, LAST), inline=True),
    TransactionShape((XA, LAST), inline=True),
    TransactionShape((TCC, LAST), inline=True),
    TransactionShape((LAST,), inline=True),
    TransactionShape((ONE_PHASE,)),
)


class TwoPhaseAdapter:
    """Sets up two-phase commit scenarios for the fault simulator.

    The adapters of the protocols that extend two-phase commit are subclasses.

    Args:
        kinds: The faults to inject. The default is every kind.
        rules: The engine's rules. Tests pass rules with a deliberate bug.
        shapes: The combinations of branches from which each run picks its transaction.
    """

    name = "2pc"
    protocol = Protocol.TWO_PHASE
    cache_class: type[TransitionCache] = TransitionCache
    world_class: type[EngineWorld] = EngineWorld
    hops_us = HOPS_US
    bound_us = 60_000_000
    """The time after the last fault within which the simulated transaction must finish.

    It is twice the longest retry delay. If a fault sets a clock back, the simulator extends the
    limit accordingly.
    """
    default_rules: type[EngineRules] = EngineRules
    default_shapes: tuple[TransactionShape, ...] = SHAPES
    impossible: frozenset[FaultKind] = frozenset()
    """The kinds of fault that do not apply to this protocol."""

    def __init__(
        self,
        kinds: tuple[FaultKind, ...] | None = None,
        *,
        rules: EngineRules | None = None,
        shapes: tuple[TransactionShape, ...] | None = None,
    ) -> None:
        self.kinds = frozenset(FaultKind if kinds is None else kinds) - self.impossible
        self.rules = rules or self.default_rules()
        self.shapes = shapes or self.default_shapes
        planned = INJECTABLE if kinds is None else kinds
        self._planned = tuple([kind for kind in planned if kind not in self.impossible])
        self._caches: dict[tuple[BranchKind, ...], TransitionCache] = {}

    def build(self, sim: Simulation, rng: SeededRandom) -> EngineWorld:
        """Pick a random combination of branches, and set up that transaction in `sim`."""
        shape = rng.pick(self.shapes)
        cache = self._caches.get(shape.kinds)
        if cache is None:
            cache = self._caches[shape.kinds] = self.cache_class(
                self.rules, shape.kinds, self.protocol
            )
        return self.world_class(sim, rng, cache, inline=shape.inline, peers=shape.peers)

    def fault_space(self, sim: Simulation) -> FaultSpace:
        """Return the faults that are possible in the scenario."""
        databases = tuple(sim.servers)
        prepared = tuple([name for name in databases if name[0] == "d"]) or databases
        return FaultSpace(
            kinds=self._planned,
            processes=tuple(sim.processes),
            databases=databases,
            clocks=("rows", "rows", "rows", *prepared),
            prepared=prepared,
        )
