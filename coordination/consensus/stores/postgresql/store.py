"""Stores registers (named values that can be set only once) in one PostgreSQL database.

Each register is a row, and the first insert to commit wins. Calls use their own connection, so that
a rollback of the caller's transaction cannot undo a register's write.
"""

import json
from collections.abc import Mapping, Sequence
from typing import Any, cast

from coordination.connections.postgresql.pool import (
    CONNECT_MS,
    DEADLINE_MS,
    PostgreSQLPool,
    Row,
    Value,
)
from coordination.consensus.core.results import Chosen, RegisterResult, Unchosen, Unknown
from coordination.consensus.core.types import Forgotten, Register, forgotten_error, validate_value
from coordination.consensus.stores.postgresql.durable_storage import vouch_if_durable
from coordination.exceptions import OutcomeUnknown, StoreUnavailable
from coordination.kernel.settings.values import StoreSettings
from coordination.runtime.retry import retry_if_unknown

READ = "SELECT * FROM concord_register_read(%s, %s)"
DECIDE = "SELECT * FROM concord_register_decide(%s, %s, %s)"
MANY = "SELECT * FROM concord_register_many(%s)"
FORGET = "SELECT concord_register_forget(%s)"


class PostgresRegisters:
    """A PostgreSQL database that implements the `RegisterStore` protocol."""

    def __init__(self, settings: StoreSettings) -> None:
        self._decide_sql = vouch_if_durable(DECIDE, settings.using)
        self._many_sql = vouch_if_durable(MANY, settings.using)
        limits: Mapping[str, Any] = settings.options
        self.alias = settings.alias
        self.deadline_ms: int = limits.get("deadline_ms", DEADLINE_MS)
        self._pool = PostgreSQLPool(
            settings.using, store=self.alias, connect_ms=limits.get("connect_ms", CONNECT_MS)
        )

    def decide(self, register: Register, value: str, *, deadline_ms: int | None = None) -> str:
        """Retry the statement if the database's reply is lost, which is safe."""
        proposed_value = validate_value(value, register=register)
        chosen = self._query(self._decide_sql, register, proposed_value, deadline_ms=deadline_ms)
        assert chosen is not None
        return chosen

    def read(self, register: Register, *, deadline_ms: int | None = None) -> str | None:
        return self._query(READ, register, deadline_ms=deadline_ms)

    def decide_many(
        self, proposals: Mapping[Register, str | None], *, deadline_ms: int | None = None
    ) -> dict[Register, RegisterResult]:
        """Handle all registers in one database transaction, in key order to avoid deadlocks."""
        for register, proposed_value in proposals.items():
            if proposed_value is not None:
                validate_value(proposed_value, register=register)
        ordered = sorted(proposals, key=lambda each: (each.period, each.key))
        payload = json.dumps([[each.period, each.key, proposals[each]] for each in ordered])
        limit = self.deadline_ms if deadline_ms is None else deadline_ms
        try:
            rows = retry_if_unknown(
                lambda left_ms: self._pool.rows(self._many_sql, (payload,), deadline_ms=left_ms),
                deadline_ms=limit,
            )
        except (StoreUnavailable, OutcomeUnknown) as error:
            return {
                each: Unknown(str(error), error.applied is None and proposals[each] is not None)
                for each in ordered
            }
        return {each: _parse_result(row) for each, row in zip(ordered, rows, strict=True)}

    def peek_many(
        self, registers: Sequence[Register], *, deadline_ms: int | None = None
    ) -> dict[Register, RegisterResult]:
        """Do an ordinary read, because this store never has a partly written value."""
        return self.decide_many(dict.fromkeys(registers), deadline_ms=deadline_ms)

    def forget_before(self, period: int, *, deadline_ms: int | None = None) -> None:
        limit = self.deadline_ms if deadline_ms is None else deadline_ms
        self._pool.rows(FORGET, (period,), deadline_ms=limit)

    def _query(
        self, sql: str, register: Register, *more: str, deadline_ms: int | None
    ) -> str | None:
        params: tuple[Value, ...] = (register.period, register.key, *more)
        limit = self.deadline_ms if deadline_ms is None else deadline_ms
        ((floor, value),) = retry_if_unknown(
            lambda left_ms: self._pool.rows(sql, params, deadline_ms=left_ms), deadline_ms=limit
        )
        if floor is not None:
            raise forgotten_error(int(floor), register, store=self.alias)
        return cast("str | None", value)


def _parse_result(row: Row) -> RegisterResult:
    floor, value = row
    if floor is not None:
        return Forgotten(int(floor))
    return Unchosen() if value is None else Chosen(value)
