"""Describes how a model's routine records are stored in batches, and builds SQL that reads them.

A row of `concord_packed_record` holds an array of records, which PostgreSQL compresses. Each packed
table has an array column of the same name, whose element type `<table>_packed` repeats its columns.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from coordination.base.observer.storage.name_index import batches_named

BATCHES: Final = "concord_packed_record"


@dataclass(frozen=True, slots=True, kw_only=True)
class RecordFormat:
    """Which rows of `table` are packed, and by which columns their batches can be found."""

    table: str
    names: Sequence[str]
    """The text columns in the name index. Writers identify a record by the first."""
    order: str
    """The indexed column whose range each batch stores: a time, or "id"."""
    ended: str
    """The time from which a record's retention counts. It is never null in a batch."""
    constants: Mapping[str, str]
    """The SQL values that routine records have. Queries for other values read no batch."""
    condition: str = "true"
    """What else must be true of the row `r` before it is packed."""

    def position(self, value: str) -> str:
        """Return SQL that converts a value of the column `order` to the scale of the ranges."""
        if self.order == "id":
            return f"{value}::bigint"
        return f"(extract(epoch FROM {value}::timestamptz) * 1000000)::bigint"

    def has_names(self, names: str = "%s::text[]") -> str:
        """Return the condition that a batch contains one of the SQL array `names`."""
        return f"id = ANY({batches_named(self.table, names)})"

    def select_packed(self, columns: Sequence[str], batches: str) -> str:
        """Select the records of some batches. `batches` is a condition, and may add an order."""
        values = [self.constants.get(name, f'r."{name}"') + f' AS "{name}"' for name in columns]
        return f"""SELECT {", ".join(values)} FROM (
            SELECT {self.table} AS records FROM {BATCHES}
            WHERE source = '{self.table}' AND {batches}) b, unnest(b.records) r"""  # noqa: S608

    def select_all(self, columns: Sequence[str], batches: str) -> str:
        """Select the table's rows, and the records of the batches that meet a condition."""
        listed = ", ".join(f'"{name}"' for name in columns)
        return f"SELECT {listed} FROM {self.table} UNION ALL {self.select_packed(columns, batches)}"  # noqa: S608

    def select_named(self, columns: Sequence[str]) -> str:
        """Select records by name. Both parameters are the list of names."""
        records = self.select_all(columns, self.has_names())
        return f"SELECT * FROM ({records}) r WHERE {self.names[0]} = ANY(%s::text[])"  # noqa: S608
