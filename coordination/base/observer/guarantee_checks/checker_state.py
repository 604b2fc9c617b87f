"""Saves each audited object's state, so that the next audit can continue from its last event.

An audit checks the events of an object, such as a lock, for violations of Concord's guarantees.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Mapping
from typing import Any, Protocol, Self

from coordination.connections.django_db import database
from coordination.connections.django_db.database import Statement, StatementResult
from coordination.connections.django_db.query_plans import with_index_lookups

_SELECT = "SELECT key, version, state FROM {table} WHERE key = ANY(%s::text[])"
# Byte order, in which one store's keys are a range of Django's index for LIKE in any locale.
_PAGE = """
SELECT key, version, state FROM {table} WHERE key ~>~ %s AND key ~<~ %s
ORDER BY key USING ~<~ LIMIT %s
"""
_SAVE = """
INSERT INTO {table} (key, version, state)
SELECT key, version, state FROM jsonb_to_recordset(%s::jsonb)
    AS x(key text, version bigint, state jsonb) ORDER BY key
ON CONFLICT (key) DO UPDATE SET version = excluded.version, state = excluded.state
"""


class CheckerState(Protocol):
    """What an auditor remembers about one object, such as a lock, between batches of events."""

    key: str
    version: int
    """The version of the last event that was checked."""
    lost: dict[str, int]
    """What the current pass found that the store has lost, as in `Loss.lost`. It is not saved."""

    def __init__(self, key: str, /) -> None:
        """Create the initial state for the object `key`, before any of its events is checked."""

    def as_json(self) -> Mapping[str, Any]:
        """Return the state as JSON values, without `key` and `version`."""

    @classmethod
    def from_json(cls, key: str, version: int, data: Mapping[str, Any], /) -> Self:
        """Rebuild the state from the result of `as_json`."""


class CheckerStateTable[StateT: CheckerState]:
    """Stores one checker state per object, in a table with columns `key`, `version` and `state`.

    Methods raise the errors of `database.run`.
    """

    def __init__(self, table: str, state_class: type[StateT]) -> None:
        self._table, self._state_class = table, state_class

    def load(self, using: str, keys: Collection[str]) -> dict[str, StateT]:
        """Return the saved checker state of each object in `keys`, or else a new state."""
        states = {key: self._state_class(key) for key in sorted(keys)}
        return states | {each.key: each for each in self.saved(using, states)}

    def saved(self, using: str, keys: Collection[str]) -> list[StateT]:
        """Return the states of those objects in `keys` that have a saved one."""
        if not keys:
            return []
        statement = Statement(_SELECT.format(table=self._table), (list(keys),))
        return self._parse(database.run(using, statement)[0])

    def page(self, using: str, alias: str, after: str, *, limit: int) -> list[StateT]:
        """Return the first `limit` states of the store `alias` whose keys sort after `after`."""
        values = after or f"{alias} ", f"{alias}!", limit
        statement = Statement(_PAGE.format(table=self._table), values)
        return self._parse(database.run(using, *with_index_lookups(statement))[1])

    def save(self, states: Mapping[str, StateT]) -> Statement:
        """Return the SQL statement that inserts or updates each object's checker state, by key."""
        rows = [
            {"key": key, "version": state.version, "state": state.as_json()}
            for key, state in sorted(states.items())
        ]
        return Statement(_SAVE.format(table=self._table), (json.dumps(rows),))

    def _parse(self, result: StatementResult) -> list[StateT]:
        return [
            self._state_class.from_json(key, version, database.load_json(state))
            for key, version, state in result.rows
        ]
