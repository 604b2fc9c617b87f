"""Versions that an open transaction has written, and the instances that read them.

After a rollback the next writer gets the same version number for different data. An instance that
still had that number would pass the comparison and overwrite the other writer's commit.
"""

from collections.abc import Iterable

from django.db import models

from coordination.guarded_models import row_key, table_of
from coordination.guards import baselines, snapshots
from coordination.guards.baselines import Undo
from coordination.guards.outcomes import existing_log, open_log
from coordination.versions.comparing import FIELD


def advance(row: models.Model, using: str, *, version: int) -> None:
    """Give the instance the version after `version`, which was just written to its row."""
    if (log := open_log(using)) is not None:
        home = table_of(type(row), FIELD)
        log.note((home, row_key(row, home)), version)
        baselines.record_undo(row, using)
    baselines.of(row).unconfirmed = None
    setattr(row, FIELD, version + 1)


def note_inserted(rows: Iterable[models.Model], using: str) -> None:
    """Make these instances unsaved again if their INSERT is rolled back."""
    for row in rows:
        if (log := open_log(using)) is not None:
            home = table_of(type(row), FIELD)
            key = row_key(row, home)
            log.note(home if key is None else (home, key), None)
            baselines.record_undo(row, using, inserted=True)
        baselines.of(row).unconfirmed = None


def note_updated(model: type[models.Model], using: str) -> None:
    """Record that versions of the model were advanced, in rows that are not known."""
    if (log := open_log(using)) is not None:
        log.note(table_of(model, FIELD), None)


def note_loaded(row: models.Model) -> None:
    """Prepare an instance for a rollback if it may have read an uncommitted version."""
    log = existing_log(row._state.db)
    if log is None or FIELD not in row.__dict__:
        return
    home = table_of(type(row), FIELD)
    of_row, of_table = log.notes((home, row_key(row, home))), log.notes(home)
    if of_table:
        writes = [write for write, _ in (of_table[-1], *of_row[-1:])]
        last = max(writes, key=lambda write: write.position)
        baselines.of(row).undo = (Undo(last, unconfirmed=snapshots.of_instance(row)),)
    elif of_row:
        baselines.of(row).undo = tuple(
            Undo(write, adding=before is None, version=before) for write, before in of_row
        )
