"""Hand-written two-phase commit with Celery alone. An agent loads this module.

No outcome is recorded, so a crash leaves prepared transactions in doubt. The variants differ in how
they wait for results; the last one returns before anything is committed.
"""

import itertools
import os
from collections.abc import Callable, Iterator
from functools import partial

from celery import chord
from celery.result import AsyncResult

from bench.harness.chunks import Case
from bench.harness.threaded_case import ThreadedCase
from bench.rows import row_ids
from bench.transactions import naive_tasks as tasks
from bench.transactions.case_names import CHORDS, GETS, UNAWAITED
from bench.transactions.completion import prepared, wait_for_none
from config.celery import app

PARTICIPANTS = ("bank_a", "bank_b")

_numbers = itertools.count()

Transaction = Callable[[str, int], None]


def cases() -> list[Case]:
    """Return a case with one caller for each variant."""
    app.set_current()
    settle = partial(wait_for_none, prepared)
    forms = {CHORDS: by_chords, GETS: by_gets, UNAWAITED: by_gets_unawaited}
    return [
        ThreadedCase(name, partial(_make, form), chunk_s=0.3, settle=settle)
        for name, form in forms.items()
    ]


def _make(form: Transaction, part: int, parts: int) -> Callable[[], None]:
    return partial(_run, form, row_ids(part, parts))


def _run(form: Transaction, rows: Iterator[int]) -> None:
    form(f"naive-{os.getpid()}-{next(_numbers)}", next(rows))


def by_chords(gid: str, row: int) -> None:
    """Run a chord of prepares, then a chord of commits."""
    signatures = [tasks.prepare.s(using, f"{gid}-{using}", row) for using in PARTICIPANTS]
    _require(chord(signatures)(tasks.every.s()).get())
    signatures = [tasks.commit.s(using, f"{gid}-{using}") for using in PARTICIPANTS]
    _require(chord(signatures)(tasks.every.s()).get())


def by_gets(gid: str, row: int) -> None:
    """Send both tasks of a phase at once, then fetch each result."""
    _prepare(gid, row)
    for result in _commit(gid):
        _require(result.get())


def by_gets_unawaited(gid: str, row: int) -> None:
    """Run like `by_gets`, but do not wait for the commits."""
    _prepare(gid, row)
    for result in _commit(gid):
        result.forget()


def _prepare(gid: str, row: int) -> None:
    sent = [tasks.prepare.delay(using, f"{gid}-{using}", row) for using in PARTICIPANTS]
    for result in sent:
        _require(result.get())


def _commit(gid: str) -> list[AsyncResult[bool]]:
    return [tasks.commit.delay(using, f"{gid}-{using}") for using in PARTICIPANTS]


def _require(result: object) -> None:
    if result is not True:
        raise RuntimeError(f"a task returned {result!r}")
