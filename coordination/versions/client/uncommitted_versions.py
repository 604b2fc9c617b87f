"""Keep the versions of model instances correct when a database transaction is rolled back.

Suppose a transaction saves a row as version 5 and rolls back, and another writer then commits its
own version 5. An instance that still had the rolled-back 5 would pass the version check and
overwrite that commit. To prevent this, the module tracks the versions that an open transaction has
written, and the instances that read them.
"""

from collections.abc import Iterable

from django.db import models

from coordination.base.guarded_models import column_snapshots, last_read_state
from coordination.base.guarded_models.last_read_state import Undo
from coordination.base.guarded_models.model_introspection import row_key, table_of
from coordination.base.guarded_models.rollback_tracker import existing_log, open_log
from coordination.versions.client.version_check import FIELD


def advance(row: models.Model, using: str, *, version: int) -> None:
    """Set the instance's version to `version` + 1 after a save.

    A rollback restores the old version.
    """
    if (log := open_log(using)) is not None:
        home = table_of(type(row), FIELD)
        log.note((home, row_key(row, home)), version)
        last_read_state.record_undo(row, using)
    last_read_state.of(row).unconfirmed = None
    setattr(row, FIELD, version + 1)


def note_inserted(rows: Iterable[models.Model], using: str) -> None:
    """Record that these instances were inserted, so that a rollback marks them as unsaved again."""
    for row in rows:
        if (log := open_log(using)) is not None:
            home = table_of(type(row), FIELD)
            key = row_key(row, home)
            log.note(home if key is None else (home, key), None)
            last_read_state.record_undo(row, using, inserted=True)
        last_read_state.of(row).unconfirmed = None


def note_updated(model: type[models.Model], using: str) -> None:
    """Record that the open transaction incremented the versions of some of the model's rows.

    It is not known which rows, so any instance that the transaction loads from that table
    afterwards may have an uncommitted version.
    """
    if (log := open_log(using)) is not None:
        log.note(table_of(model, FIELD), None)


def note_loaded(row: models.Model) -> None:
    """Record how to correct a newly loaded instance's version if the open transaction rolls back.

    Does nothing unless that transaction may have written the version that the instance read.
    """
    log = existing_log(row._state.db)
    if log is None or FIELD not in row.__dict__:
        return
    home = table_of(type(row), FIELD)
    of_row, of_table = log.notes((home, row_key(row, home))), log.notes(home)
    if of_table:
        writes = [write for write, _ in (of_table[-1], *of_row[-1:])]
        last = max(writes, key=lambda write: write.position)
        last_read_state.of(row).undo = (Undo(last, unconfirmed=column_snapshots.of_instance(row)),)
    elif of_row:
        last_read_state.of(row).undo = tuple(
            Undo(write, adding=before is None, version=before) for write, before in of_row
        )
