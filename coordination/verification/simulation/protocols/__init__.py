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
"""The classes that adapt each commit protocol to the simulator.

The keys are the protocol names that `manage.py concord simulate` accepts.
"""


def adapter(name: str, *, kinds: tuple[FaultKind, ...] | None = None) -> ProtocolAdapter:
    """Return the adapter through which the simulator runs the commit protocol `name`.

    `kinds` restricts the kinds of fault to inject. Raises KeyError for an unknown name.
    """
    return ADAPTERS[name](kinds)
