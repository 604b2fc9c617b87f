"""The protocols that can be simulated. Each module has one adapter to the simulator."""

from coordination.transactions.simulator.faults import FaultKind
from coordination.transactions.simulator.protocols.classic_three_phase import (
    ClassicThreePhaseAdapter,
)
from coordination.transactions.simulator.protocols.paxos import PaxosAdapter
from coordination.transactions.simulator.protocols.saga import SagaAdapter
from coordination.transactions.simulator.protocols.tcc import TccAdapter
from coordination.transactions.simulator.protocols.three_phase import ThreePhaseAdapter
from coordination.transactions.simulator.protocols.two_phase import TwoPhaseAdapter
from coordination.transactions.simulator.run import ProtocolAdapter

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
