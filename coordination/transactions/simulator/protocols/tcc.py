"""Simulated try-confirm-cancel (TCC) transactions.

Every branch first makes a reservation, and later confirms or cancels it. No branch uses a prepared
database transaction (XA).
"""

from coordination.transactions.core.types import Mode
from coordination.transactions.simulator.engine.transaction_shapes import (
    BranchKind,
    TransactionShape,
)
from coordination.transactions.simulator.faults import FaultKind
from coordination.transactions.simulator.protocols.two_phase import TwoPhaseAdapter

TCC = BranchKind(Mode.TCC)
SHAPES = (
    TransactionShape((TCC,)),
    TransactionShape((TCC, TCC)),
    TransactionShape((TCC, TCC), inline=True),
    TransactionShape((TCC, TCC, TCC)),
    TransactionShape((TCC, TCC, TCC), inline=True),
)


class TccAdapter(TwoPhaseAdapter):
    """The simulator's adapter for `tcc`: two-phase commit with only try-confirm-cancel branches."""

    name = "tcc"
    default_shapes = SHAPES
    # No branch is prepared, so an operator has nothing to finish manually.
    impossible = frozenset({FaultKind.FOREIGN_ENDING})
