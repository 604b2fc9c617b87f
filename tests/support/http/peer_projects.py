"""Simulate two peer projects in one process: their participants, tables and signed messages."""

from collections.abc import Iterator
from contextlib import contextmanager
from importlib import import_module
from pathlib import Path
from typing import Any

import pytest
from celery import signature
from django.conf import settings as django_settings
from django.db import connections
from django.test import override_settings

import coordination
from coordination import Saga, distributed_transaction, participant
from coordination.base.observer.records import Violation
from coordination.base.observer.tables import Cursor, Event
from coordination.transactions import tasks
from coordination.transactions.observe.records import TransactionRecord
from coordination.transactions.participants.context import Context
from coordination.transactions.stores.tables import Branch, Transaction
from tests.support.transactions import broker, ledger

MODELS = (Transaction, Branch, Event, Cursor, TransactionRecord, Violation)
EVENT_MIGRATIONS = [
    import_module(f"coordination.migrations.{name}")
    for name in ("0033_event_batches", "0035_event_cap")
]
FUNCTIONS = Path(coordination.__file__).parent / "migrations/sql/0002_transactions.sql"
LATER_FUNCTIONS = FUNCTIONS.with_name("0085_coordinator_plans.sql")
RESULTS_MIGRATION = import_module("coordination.migrations.0049_step_results")
KEYS = {"2026": "s" * 32}
NO_FUNCTIONS: str = import_module(
    "coordination.migrations.0002_transaction_functions"
).DROP_COORDINATOR


@participant("test.far.add", using="bank_b")
def far_add(ctx: Context, cents: int) -> None:
    ledger.add(ctx, using="bank_b", cents=cents)
    ctx.after_commit(signature("test.far.told", queue="test.far"))


class Step(Saga):
    """A saga step that changes an amount, and reverses that as its compensation."""

    external = False

    def action(self, ctx: Context, cents: int) -> None:
        ledger.add(ctx, using=self.using, cents=cents)

    def compensate(self, ctx: Context, cents: int) -> None:
        ledger.add(ctx, using=self.using, cents=-cents)


class FarStep(Step):
    name = "test.far.step"
    using = "bank_b"


class NearStep(Step):
    name = "test.near.step"
    using = "bank_a"


class FarShip(Saga):
    """A step in the peer project that has no compensation."""

    name = "test.far.ship"
    using = "bank_b"
    external = False

    def action(self, ctx: Context, cents: int) -> None:
        ledger.add(ctx, using=self.using, cents=cents)


@pytest.fixture(autouse=True)
def far_tables(transactional_db: None) -> Iterator[None]:
    """Create the peer's own, empty coordinator tables in bank_b."""
    broker.clear()
    with ledger.ledgers():
        with connections["bank_b"].schema_editor() as editor:
            for model in MODELS:
                editor.create_model(model)
        ledger.execute("bank_b", FUNCTIONS.read_text())
        with connections["bank_b"].schema_editor() as editor:
            for migration in EVENT_MIGRATIONS:
                migration.create(None, editor)
            RESULTS_MIGRATION.create(None, editor)
        ledger.execute("bank_b", LATER_FUNCTIONS.read_text())
        try:
            yield
        finally:
            ledger.execute(
                "bank_b", "DROP FUNCTION concord_claim_work, concord_await_votes, concord_snapshots"
            )
            with connections["bank_b"].schema_editor() as editor:
                RESULTS_MIGRATION.drop(None, editor)
                for migration in reversed(EVENT_MIGRATIONS):
                    migration.drop(None, editor)
            ledger.execute("bank_b", NO_FUNCTIONS)
            with connections["bank_b"].schema_editor() as editor:
                for model in reversed(MODELS):
                    editor.delete_model(model)


@pytest.fixture
def ours() -> Iterator[None]:
    """Route `test.far.*` to the peer, which shares a key with this node."""
    changes = {"PEERS": {"far": KEYS}, "PARTICIPANTS": [("test.far.*", "far")]}
    with override_settings(COORDINATION=django_settings.COORDINATION | changes):
        yield


@contextmanager
def their_project(**peers: dict[str, str]) -> Iterator[None]:
    """Switch the settings to those of the peer project, whose peers are `peers` or else this
    node.
    """
    settings = django_settings.COORDINATION
    transactions = settings["TRANSACTIONS"] | {"USING": "bank_b"}
    known = peers or {settings["NODE"]: KEYS}
    changes = {"NODE": "far", "TRANSACTIONS": transactions, "PARTICIPANTS": [], "PEERS": known}
    # The peer does not have this project's encryption keys.
    with override_settings(COORDINATION=settings | changes | {"ENCRYPTION": {}}):
        yield


def taken(queue: str) -> list[dict[str, Any]]:
    found = [message.kwargs for message in broker.messages(queue)]
    with broker.queues() as client:
        client.delete(queue)
    return found


def work_off() -> list[str]:
    """Drain both projects' queues, and return the results of the peer's tasks."""
    results: list[str] = []
    while before := [taken("far.prepare"), taken("far.finish"), taken("bank.decide")]:
        prepares, finishes, reports = before
        with their_project():
            results += [tasks.prepare_branches(**kwargs) for kwargs in prepares]
            results += [tasks.finish_branches(**kwargs) for kwargs in finishes]
        for kwargs in reports:
            assert tasks.vote(**kwargs)["ok"]
        if not any(before):
            return results
    return results


def begin(*, far_cents: int = 10, near_cents: int = -10) -> str:
    tx = distributed_transaction("export", wait=False)
    tx.enlist("test.a.add", cents=near_cents)
    tx.enlist("test.far.add", cents=far_cents)
    return tx.submit()


def amounts() -> tuple[int, int]:
    return ledger.amount("bank_a"), ledger.amount("bank_b")
