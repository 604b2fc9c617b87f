"""Concord with its participants in Celery workers. An agent loads this module."""

from functools import partial

from bench.harness.chunks import Case
from bench.harness.threaded_case import ThreadedCase
from bench.rows import row_ids
from bench.transactions.case_names import CELERY_1, CELERY_32
from bench.transactions.completion import pending, wait_for_none
from bench.transactions.concord import Concord


def cases() -> list[Case]:
    """Return cases with 1 and 32 callers, each waiting for its outcome."""
    settle = partial(wait_for_none, pending)
    return [
        ThreadedCase(CELERY_1, _make, chunk_s=0.4, settle=settle),
        ThreadedCase(CELERY_32, _make, threads=32, chunk_s=1.0, settle=settle),
    ]


def _make(part: int, parts: int) -> Concord:
    return Concord(("bench.worker.a", "bench.worker.b"), row_ids(part, parts))
