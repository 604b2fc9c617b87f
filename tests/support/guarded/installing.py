"""Fixtures that install the test app and create its tables and stores on PostgreSQL or SQLite."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from django.db import connections
from django.test.utils import modify_settings
from pytest_django import DjangoDbBlocker, Settings

from tests.support.databases import empty
from tests.support.guarded import models
from tests.support.transactions import branch_modes

__all__ = ["_django_db_helper", "app", "on_postgresql", "store", "using"]


@pytest.fixture
def _django_db_helper(
    request: pytest.FixtureRequest, django_db_setup: None, django_db_blocker: DjangoDbBlocker
) -> Iterator[None]:
    """Override pytest-django's fixture, which truncates all tables and forbids new aliases."""
    with django_db_blocker.unblock():
        yield
        empty("default")
        if "ledgers" in request.fixturenames:  # a block leaves its witness rows there
            empty("bank_a")
        with connections["default"].cursor() as cursor:
            cursor.execute("DELETE FROM django_session")


@pytest.fixture(scope="module")
def app() -> Iterator[None]:
    with modify_settings(INSTALLED_APPS={"append": "tests.support.guarded"}):
        yield


@pytest.fixture(params=["default", "lite"])
def using(
    request: pytest.FixtureRequest,
    app: None,
    transactional_db: None,
    settings: Settings,
    tmp_path: Path,
) -> Iterator[str]:
    """Yield each database alias in turn, with the test tables and a store of the same alias."""
    alias: str = request.param
    name_stores(settings)
    if alias == "default":
        with tables(alias):
            yield alias
    else:
        with sqlite(tmp_path):
            yield alias


@pytest.fixture(params=["redis", "default", "lite"])
def store(
    request: pytest.FixtureRequest,
    app: None,
    transactional_db: None,
    settings: Settings,
    tmp_path: Path,
) -> Iterator[str]:
    """Yield each store alias in turn, with the test tables. Database stores use their DB alias."""
    alias: str = request.param
    name_stores(settings)
    if alias == "lite":
        with sqlite(tmp_path):
            yield alias
    else:
        with tables("default"):
            yield alias


@contextmanager
def sqlite(folder: Path) -> Iterator[None]:
    """Set up a SQLite database in WAL mode, so one connection can write while another reads."""
    with branch_modes.sqlite(folder), tables(branch_modes.LITE):
        with connections[branch_modes.LITE].cursor() as cursor:
            cursor.execute("PRAGMA journal_mode = WAL")
        yield


def name_stores(settings: Settings) -> None:
    """Configure a store for each database, with the same alias as the database."""
    stores = dict(settings.COORDINATION["STORES"])
    for alias in ("default", "lite"):
        stores[alias] = {"BACKEND": "database", "USING": alias}
    settings.COORDINATION = settings.COORDINATION | {"STORES": stores}


@pytest.fixture
def on_postgresql(app: None, transactional_db: None) -> Iterator[None]:
    """Create the test tables on PostgreSQL only."""
    with tables("default"):
        yield


@contextmanager
def tables(alias: str) -> Iterator[None]:
    with connections[alias].schema_editor() as editor:
        for model in models.TABLES:
            editor.create_model(model)
    try:
        yield
    finally:
        # Looked up again, because Concord replaces a connection that a signal left in `atomic()`.
        with connections[alias].cursor() as cursor:
            for model in reversed(models.TABLES):
                cursor.execute(f"DROP TABLE {model._meta.db_table}")
