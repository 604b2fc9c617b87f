"""The state of its row that an instance is based on, and how a rollback restores that state.

A write inside a transaction leaves an `Undo` on the instance. It is applied lazily, when the
instance is next used, so copies of the instance are restored too.
"""

from dataclasses import dataclass, field
from typing import Any, NamedTuple

from django.db import models

from coordination.exceptions import ConflictError
from coordination.guards import snapshots
from coordination.guards.outcomes import Outcome, Write, find_write, open_log
from coordination.guards.snapshots import Snapshot
from coordination.kernel.reprs import short_repr

ATTRIBUTE = "concord_baseline"
"""Attribute of `instance._state`."""
VERSION = "version"


class Undo(NamedTuple):
    """What to restore if `write` is rolled back. None leaves the version or snapshot as it is."""

    write: Write
    adding: bool = False
    version: int | None = None
    snapshot: Snapshot | None = None
    unconfirmed: Snapshot | None = None


@dataclass(slots=True)
class Baseline:
    """What an instance knows about its row."""

    snapshot: Snapshot = field(default_factory=dict)
    """The values last read or written: of a fenced row, or of a row read without its version."""
    unconfirmed: Snapshot | None = None
    """Of a versioned row: values that the row must have before the instance's version is trusted.

    A version that was never committed may since have been given to another writer's change.
    """
    undo: tuple[Undo, ...] = ()


def of(instance: models.Model) -> Baseline:
    """Return the instance's baseline, with every known rollback applied."""
    baseline: Baseline | None = getattr(instance._state, ATTRIBUTE, None)
    if baseline is None:
        baseline = Baseline()
        setattr(instance._state, ATTRIBUTE, baseline)
    elif baseline.undo:
        _apply_outcomes(instance, baseline)
    return baseline


def apply_outcomes(instance: models.Model) -> None:
    """Restore the instance if a write of it was rolled back. Sends no query."""
    baseline = getattr(instance._state, ATTRIBUTE, None)
    if baseline is not None and baseline.undo:
        _apply_outcomes(instance, baseline)


def _apply_outcomes(instance: models.Model, baseline: Baseline) -> None:
    # A rollback always takes the latest writes, so the last entry speaks for the earlier ones.
    while baseline.undo and baseline.undo[-1].write.outcome is Outcome.ROLLED_BACK:
        undo, baseline.undo = baseline.undo[-1], baseline.undo[:-1]
        instance._state.adding = undo.adding
        baseline.unconfirmed = undo.unconfirmed
        if undo.version is not None:
            instance.__dict__[VERSION] = undo.version
        if undo.snapshot is not None:
            baseline.snapshot = undo.snapshot
    if baseline.undo and baseline.undo[-1].write.outcome is Outcome.COMMITTED:
        baseline.undo = ()


def resolve(instance: models.Model) -> None:
    """Before a write: find out how a distributed transaction that saved the instance ended.

    Raises ConflictError if that transaction is still prepared.
    """
    undo = of(instance).undo
    if not undo or undo[-1].write.outcome is not Outcome.PREPARED:
        return
    write = undo[-1].write
    write.resolve()
    if write.outcome is Outcome.PREPARED:
        row = f"{instance._meta.label} {short_repr(instance.pk)}"
        raise ConflictError(
            f"{row} was saved in a distributed transaction that has not finished; nothing was "
            "written. Try again when it has.",
            name=row,
            store=write.using,
            reason="prepared",
        )
    resolve(instance)


def record_undo(instance: models.Model, using: str, *, inserted: bool = False) -> None:
    """Restore the baseline as it is now if the open transaction, if any, is rolled back."""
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
        # After a rollback the key may go to another row, which the snapshot then protects.
        snapshot=None if inserted else baseline.snapshot,
        unconfirmed=baseline.unconfirmed,
    )
    baseline.undo += (undo,)


def is_versioned(instance: object) -> bool:
    """Return whether this is a VersionedModel: an instance or a subclass."""
    return getattr(instance, "_has_version", False)


def dump(instance: models.Model) -> dict[str, Any]:
    """Return the baseline in built-in types, which an older release can unpickle too."""
    baseline = of(instance)
    undo = [(each.write.export(), *each[1:]) for each in baseline.undo]
    return {"snapshot": baseline.snapshot, "unconfirmed": baseline.unconfirmed, "undo": undo}


def load(instance: models.Model, dumped: dict[str, Any]) -> None:
    """Give an unpickled or copied instance the baseline that `dump` returned."""
    baseline = Baseline(dumped["snapshot"], dumped["unconfirmed"])
    for key, *values in dumped["undo"]:
        write = find_write(key)
        if write is None:
            # Pickled inside a transaction of another process, which may have been rolled back.
            baseline.undo = ()
            baseline.unconfirmed = snapshots.of_instance(instance)
            break
        baseline.undo += (Undo(write, *values),)
    setattr(instance._state, ATTRIBUTE, baseline)
