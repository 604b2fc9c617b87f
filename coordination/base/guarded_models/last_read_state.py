"""Tracks which state of its row a model instance last read or wrote (its baseline).

A save inside a transaction also stores the previous baseline on the instance, as an `Undo`. If the
transaction rolls back, that baseline is restored when the instance is next used. Restoring on use,
rather than at the rollback, also covers copies of the instance.
"""

from dataclasses import dataclass, field
from typing import Any, NamedTuple

from django.db import models

from coordination.base.guarded_models import column_snapshots
from coordination.base.guarded_models.column_snapshots import Snapshot
from coordination.base.guarded_models.rollback_tracker import (
    WriteGroup,
    WriteOutcome,
    find_write,
    open_log,
)
from coordination.exceptions import ConflictError
from coordination.kernel.reprs import short_repr

ATTRIBUTE = "concord_baseline"
"""The attribute of `instance._state` that holds the row state last read or written (`Baseline`).

The attribute's name is stored in pickles.
"""
VERSION = "version"


class Undo(NamedTuple):
    """The state of a model instance before a save, to restore if that save is rolled back.

    `write` tracks whether the save was committed or rolled back. If `version` or `snapshot` is
    None, that part of the instance's state is left unchanged.
    """

    write: WriteGroup
    adding: bool = False
    version: int | None = None
    snapshot: Snapshot | None = None
    unconfirmed: Snapshot | None = None


@dataclass(slots=True)
class Baseline:
    """What a model instance remembers of its database row, to detect changes by other writers.

    This is the state of the row when the instance last read or saved it.
    """

    snapshot: Snapshot = field(default_factory=dict)
    """The column values that the instance last read or wrote.

    They are kept for a FencedModel, and for a VersionedModel that was loaded with its version field
    deferred.
    """
    unconfirmed: Snapshot | None = None
    """Column values that a save must find in the row before it trusts the instance's version.

    This is set when the version number alone proves nothing. For example, the write that produced
    the number may have been rolled back, and another writer may since have reused the number.
    """
    undo: tuple[Undo, ...] = ()


def of(instance: models.Model) -> Baseline:
    """Return the row state that the model instance last read or wrote (its `Baseline`).

    If a save is known to have been rolled back, the state from before that save is restored first.
    """
    baseline: Baseline | None = getattr(instance._state, ATTRIBUTE, None)
    if baseline is None:
        baseline = Baseline()
        setattr(instance._state, ATTRIBUTE, baseline)
    elif baseline.undo:
        _apply_outcomes(instance, baseline)
    return baseline


def apply_outcomes(instance: models.Model) -> None:
    """Undo the effect of any rolled-back save on the model instance, without a query.

    This restores the instance's version and the column values that it remembers from the row.
    """
    baseline = getattr(instance._state, ATTRIBUTE, None)
    if baseline is not None and baseline.undo:
        _apply_outcomes(instance, baseline)


def _apply_outcomes(instance: models.Model, baseline: Baseline) -> None:
    # A rollback always undoes the latest writes, so checking from the last entry is enough.
    while baseline.undo and baseline.undo[-1].write.outcome is WriteOutcome.ROLLED_BACK:
        undo, baseline.undo = baseline.undo[-1], baseline.undo[:-1]
        instance._state.adding = undo.adding
        baseline.unconfirmed = undo.unconfirmed
        if undo.version is not None:
            instance.__dict__[VERSION] = undo.version
        if undo.snapshot is not None:
            baseline.snapshot = undo.snapshot
    if baseline.undo and baseline.undo[-1].write.outcome is WriteOutcome.COMMITTED:
        baseline.undo = ()


def resolve(instance: models.Model) -> None:
    """Find out whether a distributed transaction that saved the instance has committed.

    Call this before the next write, so that the instance's state is restored if that transaction
    rolled back. Raises ConflictError if the transaction is still prepared.
    """
    undo = of(instance).undo
    if not undo or undo[-1].write.outcome is not WriteOutcome.PREPARED:
        return
    write = undo[-1].write
    write.resolve()
    if write.outcome is WriteOutcome.PREPARED:
        row = f"{instance._meta.label} {short_repr(instance.pk)}"
        raise ConflictError(
            f"{row} was saved in a distributed transaction that has not finished, so it cannot be "
            "changed again yet; nothing was written. Try again after that transaction commits or "
            "rolls back.",
            name=row,
            store=write.using,
            reason="prepared",
        )
    resolve(instance)


def record_undo(instance: models.Model, using: str, *, inserted: bool = False) -> None:
    """Save the instance's current state, to be restored if the open transaction is rolled back.

    Does nothing outside a transaction.
    """
    log = open_log(using)
    if log is None:
        return
    baseline, write = of(instance), log.write()
    if baseline.undo and baseline.undo[-1].write is write and not inserted:
        return
    undo = Undo(
        write,
        adding=inserted or instance._state.adding,
        version=instance.__dict__.get(VERSION) if is_versioned(instance) else None,
        # If the INSERT is rolled back, another row may get this primary key. Keep the snapshot, so
        # that a save does not overwrite that row.
        snapshot=None if inserted else baseline.snapshot,
        unconfirmed=baseline.unconfirmed,
    )
    baseline.undo += (undo,)


def is_versioned(instance: object) -> bool:
    """Return whether `instance` is a `VersionedModel`. It may be a model instance or class."""
    return getattr(instance, "_has_version", False)


def dump(instance: models.Model) -> dict[str, Any]:
    """Return the row state that the instance last read or wrote (its `Baseline`), for pickling.

    The result uses only built-in types, so that older Concord releases can unpickle it.
    """
    baseline = of(instance)
    undo = [(each.write.export(), *each[1:]) for each in baseline.undo]
    return {"snapshot": baseline.snapshot, "unconfirmed": baseline.unconfirmed, "undo": undo}


def load(instance: models.Model, dumped: dict[str, Any]) -> None:
    """Restore the record of what a model instance last read, after unpickling or copying.

    The record (a `Baseline`) is rebuilt from the result of `dump`.
    """
    baseline = Baseline(dumped["snapshot"], dumped["unconfirmed"])
    for key, *values in dumped["undo"]:
        write = find_write(key)
        if write is None:
            # Pickled inside a transaction of another process, which may have been rolled back.
            baseline.undo = ()
            baseline.unconfirmed = column_snapshots.of_instance(instance)
            break
        baseline.undo += (Undo(write, *values),)
    setattr(instance._state, ATTRIBUTE, baseline)
