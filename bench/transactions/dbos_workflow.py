"""The same work as a DBOS workflow with one step per database. An agent loads this module.

A workflow is not atomic: other transactions see its first step before the second. It shows the cost
of durable orchestration.
"""

import os
import threading
from collections.abc import Callable, Iterator
from functools import partial
from urllib.parse import urlsplit

import psycopg
from dbos import DBOS, DBOSConfig

from bench.harness.chunks import Case
from bench.harness.threaded_case import ThreadedCase
from bench.rows import UPDATE, row_ids
from bench.transactions.case_names import DBOS_1, DBOS_32

SYSTEM_DATABASE = "bench_dbos"

_own = threading.local()


@DBOS.step()
def update_a(row: int) -> None:
    """Update the first database and commit."""
    _update("BANK_A_URL", row)


@DBOS.step()
def update_b(row: int) -> None:
    """Update the second database and commit."""
    _update("BANK_B_URL", row)


@DBOS.workflow()
def transfer(row: int) -> None:
    """Run both steps, each at least once."""
    update_a(row)
    update_b(row)


def _update(variable: str, row: int) -> None:
    connections: dict[str, psycopg.Connection] = _own.__dict__
    if variable not in connections:
        connections[variable] = psycopg.connect(os.environ[variable], autocommit=True)
    connections[variable].execute(UPDATE, (row,))


def cases() -> list[Case]:
    """Return cases with 1 and 32 callers. DBOS uses its own database in the same cluster."""
    url = urlsplit(os.environ["DATABASE_URL"])._replace(scheme="postgresql")
    config = DBOSConfig(
        name="bench",
        system_database_url=url._replace(path=f"/{SYSTEM_DATABASE}").geturl(),
        log_level="ERROR",
    )
    DBOS(config=config)
    DBOS.launch()
    return [
        ThreadedCase(DBOS_1, _make, chunk_s=0.3),
        ThreadedCase(DBOS_32, _make, threads=32, chunk_s=1.0),
    ]


def _make(part: int, parts: int) -> Callable[[], None]:
    return partial(_transfer, row_ids(part, parts))


def _transfer(rows: Iterator[int]) -> None:
    transfer(next(rows))
