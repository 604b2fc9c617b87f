"""TCC: every branch reserves, and then confirms or cancels. There are no xa branches."""

from coordination.transactions.core.types import Mode
from coordination.verification.simulation.engine.transaction_shapes import (
    BranchKind,
    TransactionShape,
)
from coordination.verification.simulation.faults import FaultKind
from coordination.verification.simulation.protocols.two_phase import TwoPhaseAdapter

TCC = BranchKind(Mode.TCC)
SHAPES = (
    TransactionShape((TCC,)),
    TransactionShape((TCC, TCC)),
    TransactionShape((TCC, TCC), inline=True),
    TransactionShape((TCC, TCC, TCC)),
    TransactionShape((TCC, TCC, TCC), inline=True),
)


class TccAdapter(TwoPhaseAdapter):
    """The adapter for `tcc`, which is `2pc` with only tcc branches."""

    name = "tcc"
    default_shapes = SHAPES
    # No branch is prepared, so an operator has nothing to finish manually.
    impossible = frozenset({FaultKind.FOREIGN_ENDING})
