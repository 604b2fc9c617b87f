"""The base class of the simulator's mutants, and code that several of them share."""

from collections.abc import Callable
from dataclasses import replace
from typing import Any, ClassVar

from coordination.transactions.core.engine import EngineEffect, SendPhase
from coordination.transactions.core.state_machines import ModelBranch, ModelTransaction
from coordination.transactions.core.types import Form, Phase
from coordination.transactions.simulator.engine.rules import EngineRules
from coordination.transactions.simulator.engine.transaction_shapes import TransactionShape
from coordination.transactions.simulator.faults import FaultKind
from coordination.transactions.simulator.protocols.two_phase import (
    LAST,
    ONE_PHASE,
    SHAPES,
    TCC,
    XA,
    TwoPhaseAdapter,
)

DELAYS = (FaultKind.CRASH, FaultKind.PAUSE, FaultKind.MESSAGE_DUPLICATED, FaultKind.MESSAGE_LATE)
"""The faults that make two attempts overlap, which is otherwise rare."""
NO_END = "did not finish within"
ONLY_XA = (TransactionShape((XA, XA)), TransactionShape((XA, XA, XA)))
ONLY_TCC = (TransactionShape((TCC, TCC)), TransactionShape((TCC, TCC), inline=True))
ONLY_ONE_PHASE = (TransactionShape((ONE_PHASE,)),)
ONLY_LAST = (TransactionShape((XA, LAST), inline=True), TransactionShape((LAST,), inline=True))


class Mutant(EngineRules):
    """A bug, with the violation messages that it causes and the shapes and faults that reveal
    it.
    """

    adapter: ClassVar[type[TwoPhaseAdapter]] = TwoPhaseAdapter
    shapes: ClassVar[tuple[TransactionShape, ...]] = SHAPES
    kinds: ClassVar[tuple[FaultKind, ...] | None] = None
    breaks: ClassVar[tuple[str, ...]]

    def __init_subclass__(cls) -> None:
        """Fail if the mutant overrides a rule that was renamed or removed."""
        _check_overrides(cls, Mutant, allowed={"breaks"})


def subclass(base: type, **overrides: object) -> Any:
    """Return a subclass with these attributes. Fail if `base` does not have one of them."""
    derived = type(f"Mutated{base.__name__}", (base,), overrides)
    _check_overrides(derived, base, allowed=set())
    return derived


def _check_overrides(derived: type, base: type, *, allowed: set[str]) -> None:
    names = {name for name in vars(derived) if not name.startswith("_")} - allowed
    if unknown := sorted(name for name in names if not hasattr(base, name)):
        raise TypeError(f"{derived.__name__} overrides {unknown}, which {base.__name__} lacks")


def as_if_prepared(
    row: ModelTransaction, act: Callable[[ModelTransaction], ModelTransaction]
) -> ModelTransaction:
    """Apply a rule as if every branch had the ordinary prepare form."""
    forms = [branch.form for branch in row.branches]
    after = act(replace(row, branches=_formed(row, [Form.PREPARE] * len(forms))))
    return replace(after, branches=_formed(after, forms))


def _formed(row: ModelTransaction, forms: list[Form]) -> tuple[ModelBranch, ...]:
    pairs = zip(row.branches, forms, strict=True)
    return tuple([replace(branch, form=form) for branch, form in pairs])


def without(effects: tuple[EngineEffect, ...], phase: Phase) -> tuple[EngineEffect, ...]:
    """Return the effects without the messages of one phase."""
    return tuple([e for e in effects if not (isinstance(e, SendPhase) and e.phase is phase)])
