"""Correct and faulty participants that charge through a provider, and their contracts."""

import sqlite3
from contextlib import closing
from typing import Any

from coordination import TCC, Saga
from coordination.testing import participant_contract
from coordination.transactions.participants.context import Context
from tests.support.testing.expected_failures import contract_of
from tests.support.testing.inner_run_plugin import FOLDER

LIMIT = 100
RETRY_TIMEOUT_S = 1.0


def provider(sql: str, *values: Any) -> list[Any]:
    """Run a statement at the provider: a file, so that the contract's child processes share it."""
    with closing(sqlite3.connect(FOLDER / "provider", timeout=30, isolation_level=None)) as file:
        file.execute("CREATE TABLE IF NOT EXISTS charge (key TEXT UNIQUE, cents, refunded)")
        return file.execute(sql, values).fetchall()


def charge(cents: int, key: str | None) -> None:
    provider("INSERT OR IGNORE INTO charge VALUES (?, ?, 0)", key, cents)


def void(key: str) -> None:
    """Refund the charge with this key, or keep it from being made."""
    provider("INSERT INTO charge VALUES (?, 0, 1) ON CONFLICT DO UPDATE SET refunded = 1", key)


def kept() -> int:
    return int(provider("SELECT total(cents) FROM charge WHERE NOT refunded")[0][0])


def pay(ctx: Context, cents: int) -> str:
    if cents > LIMIT:
        ctx.vote_no("declined")
    charge(cents, ctx.branch)
    return ctx.branch


class ChargeAsPivot(Saga):
    name = "pay.pivot"
    using = "bank_b"
    external = True
    retry_on = (Exception,)

    def action(self, ctx: Context, cents: int) -> str:
        return pay(ctx, cents)


class Charge(ChargeAsPivot):
    name = "pay.charge"

    def compensate(self, ctx: Context, cents: int) -> None:
        void(ctx.branch)


class Authorize(TCC):
    name = "pay.authorize"
    using = "bank_b"
    external = True

    def reserve(self, ctx: Context, cents: int) -> str:
        return pay(ctx, cents)

    def confirm(self, ctx: Context, cents: int) -> None:
        assert ctx.result == ctx.branch

    def cancel(self, ctx: Context, cents: int) -> None:
        void(ctx.branch)


class Unmarked(Charge):
    name = "pay.unmarked"
    external = False


class UnmarkedPivot(ChargeAsPivot):
    name = "pay.unmarked-pivot"
    external = False


class NeedsResult(Charge):
    name = "pay.needs-result"

    def compensate(self, ctx: Context, cents: int) -> None:
        void(ctx.result.strip())


class SkipsWithoutResult(Authorize):
    name = "pay.skips"

    def cancel(self, ctx: Context, cents: int) -> None:
        if ctx.result is not None:
            void(ctx.result)


class Keyless(Charge):
    name = "pay.keyless"

    def action(self, ctx: Context, cents: int) -> str:
        charge(cents, None)
        return ""


class RefundsBlindly(Charge):
    name = "pay.refunds-blindly"

    def compensate(self, ctx: Context, cents: int) -> None:
        charge(-cents, f"{ctx.branch}:refund")


for _class in (
    Charge,
    ChargeAsPivot,
    Authorize,
    Unmarked,
    UnmarkedPivot,
    NeedsResult,
    SkipsWithoutResult,
    Keyless,
    RefundsBlindly,
):
    globals()[contract_of(_class.name)] = participant_contract(
        _class.name,
        args=lambda: {"cents": 1},
        observe=kept,
        refused_args=lambda: {"cents": LIMIT + 1},
    )
globals()[contract_of(NeedsResult.name)].patience = RETRY_TIMEOUT_S
