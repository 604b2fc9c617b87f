"""The placeholders and result types that all of Concord's PostgreSQL statements share."""

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import lru_cache
from typing import Any

import psycopg
from psycopg.adapt import AdaptersMap
from psycopg.types.datetime import TimestamptzLoader

Params = Sequence[Any] | Mapping[str, Any]
"""As in Django's cursors: a sequence for `%s` placeholders, or a mapping for `%(name)s`."""
Row = tuple[Any, ...]

_PLACEHOLDER = re.compile(r"%(?:%|s|\((\w+)\)s)")


@dataclass(frozen=True, slots=True)
class Statement:
    """An SQL statement and its parameters."""

    sql: str
    params: Params = ()

    @property
    def values(self) -> Sequence[Any]:
        """The values of the parameters, in the order of their first placeholders."""
        return bind(self.sql, self.params)[1]


class AdaptContext:
    """Converts values as Django does, except that datetimes are aware even without USE_TZ."""

    def __init__(self, raw: psycopg.Connection[Any]) -> None:
        self.connection: psycopg.Connection[Any] | None = raw
        self.adapters = AdaptersMap(raw.adapters)
        self.adapters.register_loader("timestamptz", TimestamptzLoader)


def bind(sql: str, params: Params) -> tuple[bytes, Sequence[Any]]:
    """Return `sql` with the server's placeholders ($1, $2), and the values in their order."""
    if not params:
        return sql.encode(), ()
    text, names = _numbered(sql)
    if isinstance(params, Mapping):
        return text, [params[name] for name in names]
    if len(names) != len(params):
        raise TypeError(
            f"the SQL statement has {len(names)} placeholders for {len(params)} parameters"
        )
    return text, params


def first_value(rows: Sequence[Row]) -> Any:
    """Return the first column of the first row, or None if there is no row."""
    return rows[0][0] if rows else None


@lru_cache(maxsize=2_048)
def _numbered(sql: str) -> tuple[bytes, tuple[str, ...]]:
    numbers: dict[str, int] = {}

    def replace(match: re.Match[str]) -> str:
        if match[0] == "%%":
            return "%"
        name = match[1] or str(len(numbers))
        return f"${numbers.setdefault(name, len(numbers) + 1)}"

    return _PLACEHOLDER.sub(replace, sql).encode(), tuple(numbers)
