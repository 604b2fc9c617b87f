"""Keeps each node's `LayoutHistory` in one row of the coordinator's database."""

# ruff: noqa: S608 - only constants are interpolated

import json
from collections.abc import Mapping
from dataclasses import asdict, fields
from typing import Any, Final

from coordination import conf
from coordination.health.abandoned import statements
from coordination.health.abandoned.history import AbandonedData, FormerLayout, LayoutHistory
from coordination.health.abandoned.layouts import StoreLayout, StoreLocation

# After a restore into a migrated database, the oldest row is the one that describes the data.
_ROW: Final = f"(SELECT min(name) FROM concord_cursor WHERE {statements.NAME_PREFIX} = %s)"
_READ: Final = f"SELECT coalesce(max(epoch), '') FROM concord_cursor WHERE name = {_ROW}"
_COUNT: Final = f"""
SELECT count(DISTINCT {statements.NAME_PREFIX}) FROM concord_cursor WHERE name LIKE %s"""
_REPLACE: Final = f"""
INSERT INTO concord_cursor (name, seq, epoch, updated_at)
VALUES (coalesce({_ROW}, %s), 0, %s, CURRENT_TIMESTAMP)
ON CONFLICT (name) DO UPDATE SET epoch = excluded.epoch, updated_at = excluded.updated_at
WHERE concord_cursor.epoch = %s RETURNING 1"""


def read(node: str) -> str | None:
    """Return a node's history as JSON, "" if it has none, or None if the table does not exist."""
    rows = statements.run(conf.current().transactions.using, _READ, _prefix(node))
    return rows[0][0] if rows else None


def count_nodes() -> int:
    """Return the number of nodes that have a history."""
    ((count,),) = statements.run(conf.current().transactions.using, _COUNT, "layout:%")
    return int(count)


def save(history: LayoutHistory, *, replacing: str) -> bool:
    """Save this node's history. Return False if another process has changed it since `read`."""
    settings = conf.current()
    prefix = _prefix(settings.node)
    params = (prefix, statements.new_row_name(prefix), json.dumps(asdict(history)), replacing)
    return bool(statements.run(settings.transactions.using, _REPLACE, *params, writes=True))


def parse(text: str) -> LayoutHistory:
    """Convert the result of `read`."""
    data = json.loads(text)
    former = [_build(FormerLayout, each, layout=_layout(each["layout"])) for each in data["former"]]
    findings = [_build(AbandonedData, each) for each in data["findings"]]
    current = _layout(data["current"])
    return _build(LayoutHistory, data, current=current, former=former, findings=findings)


def _prefix(node: str) -> str:
    return f"layout:{node}:"


def _layout(data: Mapping[str, Any]) -> StoreLayout:
    stores = {alias: _build(StoreLocation, each) for alias, each in data["stores"].items()}
    return _build(StoreLayout, data, stores=stores)


def _build[T: (AbandonedData, FormerLayout, LayoutHistory, StoreLayout, StoreLocation)](
    cls: type[T], data: Mapping[str, Any], **parsed: Any
) -> T:
    """Create a dataclass, ignoring the fields that a newer release has added."""
    known = {field.name: data[field.name] for field in fields(cls) if field.name in data}
    return cls(**(known | parsed))
