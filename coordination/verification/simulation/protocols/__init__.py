"""The protocols that can be simulated. Each module has one adapter to the simulator."""

from coordination.verification.simulation.faults import FaultKind
from coordination.verification.simulation.protocols.classic_three_phase import (
    ClassicThreePhaseAdapter,
)
from coordination.verification.simulation.protocols.paxos import PaxosAdapter
from coordination.verification.simulation.protocols.saga import SagaAdapter
from coordination.verification.simulation.protocols.tcc import TccAdapter
from coordination.verification.simulation.protocols.three_phase import ThreePhaseAdapter
from coordination.verification.simulation.protocols.two_phase import TwoPhaseAdapter
from coordination.verification.simulation.run import ProtocolAdapter

ADAPTERS = {
    adapter.name: adapter
    for adapter in (
        TwoPhaseAdapter,
        ThreePhaseAdapter,
        PaxosAdapter,
        TccAdapter,
        SagaAdapter,
        ClassicThreePhaseAdapter,
    )
}
"""The adapters, keyed by their names in `manage.py concord simulate`."""


def adapter(name: str, *, kinds: tuple[FaultKind, ...] | None = None) -> ProtocolAdapter:
    """Return a protocol's adapter. `kinds` restricts the injected faults. Raises KeyError."""
    return ADAPTERS[name](kinds)
