"""Single-process cases: the raw baselines, and Concord with inline participants."""

import os
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial

from django.db import connections

from bench import acceptors
from bench.harness.chunks import Case
from bench.harness.threaded_case import Operation, ThreadedCase
from bench.rows import UPDATE, row_ids
from bench.transactions import raw
from bench.transactions.case_names import BLOCK_BOTH, FORMS, IN_FLIGHT, LAST_AGENT, RAW, ZOOKEEPER
from bench.transactions.concord import Concord
from coordination import conf, distributed_atomic

CALLERS, MANY_CHUNK_S = 32, 0.5


def cases(*, chunk_s: float) -> list[Case]:
    """Return cases with one caller. The baselines open their own connections; Concord uses
    Django's.
    """
    urls = [os.environ["BANK_A_URL"], os.environ["BANK_B_URL"]]
    last = ("bench.inline.a", "bench.inline.home")
    return [
        ThreadedCase(RAW, lambda *_: raw.Sequential(urls), chunk_s=chunk_s),
        ThreadedCase(IN_FLIGHT, lambda *_: raw.InFlight(urls), chunk_s=chunk_s),
        *(ThreadedCase(name, made, chunk_s=chunk_s) for name, made in _forms()),
        ThreadedCase(
            LAST_AGENT, lambda *partition: Concord(last, row_ids(*partition)), chunk_s=chunk_s
        ),
        ThreadedCase(BLOCK_BOTH, _block, chunk_s=chunk_s),
    ]


@contextmanager
def many_callers() -> Iterator[list[Case]]:
    """Yield cases with 32 callers. They share threads to stay within the connection limit."""
    with ThreadPoolExecutor(CALLERS) as pool:
        yield [
            ThreadedCase(
                f"{name}, {CALLERS}", made, threads=CALLERS, chunk_s=MANY_CHUNK_S, pool=pool
            )
            for name, made in _forms()
        ]
        barrier = threading.Barrier(CALLERS)
        for _ in range(CALLERS):
            pool.submit(_disconnect, barrier)


def _disconnect(barrier: threading.Barrier) -> None:
    barrier.wait()
    connections.close_all()


def _forms() -> Iterator[tuple[str, partial[Concord]]]:
    """Yield every available combination of protocol and register."""
    acceptors.bootstrap_quorum()
    for name, options in FORMS.items():
        if name != ZOOKEEPER or "zookeeper" in conf.current().stores:
            yield name, partial(_transaction, **options)


def _block(part: int, parts: int) -> Operation:
    """Build a block that updates the coordinator's database and another, without the ORM."""
    aliases = ("default", "bank_a")
    rows = row_ids(part, parts)

    @distributed_atomic(*aliases, name="bench")
    def update() -> None:
        row = next(rows)
        for using in aliases:
            with connections[using].cursor() as cursor:
                cursor.execute(UPDATE, (row,))

    return update


def _transaction(part: int, parts: int, **options: str) -> Concord:
    """Build a transaction of two participants, neither in the coordinator's database."""
    return Concord(("bench.inline.a", "bench.inline.b"), row_ids(part, parts), **options)
