"""Packs a table's routine records into batches. Any number of packers may run."""

from __future__ import annotations

from typing import Final

from coordination.base.observer.storage import record_moves
from coordination.base.observer.storage.record_format import RecordFormat
from coordination.connections.django_db import database

PACKED_SHARE: Final = 0.5
"""Only history in this first part of its retention is packed.

That keeps packers apart from pruners, including those of a release that knows no batches.
"""


class RecordPacker:
    """Packs one table. Each step returns 0 once it is done, and raises like `database.run`."""

    def __init__(self, using: str, layout: RecordFormat, *, retention_s: float) -> None:
        self._using = using
        self._layout = layout
        self._within_s = retention_s * PACKED_SHARE
        self._before: object = None

    def pack_newest(self) -> int:
        """Pack the routine records among the newest rows."""
        packed, _ = self._pack(None)
        return packed if packed > record_moves.PAGE_ROWS // 2 else 0

    def pack_all(self) -> int:
        """Continue a pass over the table, for the records that became routine later."""
        _, self._before = self._pack(self._before)
        return 0 if self._before is None else record_moves.PAGE_ROWS

    def _pack(self, before: object) -> tuple[int, object]:
        statement = record_moves.pack(self._layout, before=before, within_s=self._within_s)
        packed, next_before = database.run(self._using, statement)[0].rows[0]
        return packed, next_before
