"""Blocks on the coordinator's database and another, beside Django's unchanged `atomic()`."""

from collections.abc import Callable, Sequence

from django.conf import settings
from django.db import connections, models, transaction
from django.test import override_settings

from bench.harness.chunks import Case, Chunk
from bench.harness.threaded_case import ThreadedCase
from bench.rows import UPDATE, row_ids
from bench.transactions.case_names import BLOCK_ONE, NESTED_ONE, WITH_SETTING, WITHOUT_SETTING
from coordination import distributed_atomic

ALIASES = ("default", "bank_a")


class BlockRow(models.Model):
    """The table of `bench.rows`."""

    id = models.IntegerField(primary_key=True)
    value = models.IntegerField()

    class Meta:
        app_label = "bench"
        db_table = "bench_row"
        managed = False

    def __str__(self) -> str:
        return f"row {self.id}"


class SettingCase(ThreadedCase):
    """One ORM write in `atomic()`, while ATOMIC_DATABASES is `listed`."""

    def __init__(self, name: str, listed: Sequence[str], *, chunk_s: float) -> None:
        super().__init__(name, lambda *_: _orm_write(), chunk_s=chunk_s)
        self._coordination = settings.COORDINATION | {"ATOMIC_DATABASES": listed}

    def run(self, seconds: float) -> Chunk:
        with override_settings(COORDINATION=self._coordination):
            super().repeat(1)  # The first call parses the changed setting.
            return super().run(seconds)

    def repeat(self, operations: int) -> int:
        with override_settings(COORDINATION=self._coordination):
            return super().repeat(operations)


def setting_cases(*, chunk_s: float) -> list[Case]:
    """Return the cases that show what ATOMIC_DATABASES costs an `atomic()` on one database."""
    return [
        SettingCase(WITHOUT_SETTING, (), chunk_s=chunk_s),
        SettingCase(WITH_SETTING, ALIASES, chunk_s=chunk_s),
    ]


def one_written_cases(*, chunk_s: float) -> list[Case]:
    """Return the cases that open both databases and write to one."""
    return [
        ThreadedCase(NESTED_ONE, lambda *_: _in_nested_atomic(ALIASES[:1]), chunk_s=chunk_s),
        ThreadedCase(BLOCK_ONE, lambda *_: in_block(ALIASES[:1]), chunk_s=chunk_s),
    ]


def in_block(written: Sequence[str]) -> Callable[[], None]:
    """Return an operation that updates a row in each of the databases `written`."""
    return distributed_atomic(*ALIASES, name="bench")(_updates(written))


def _in_nested_atomic(written: Sequence[str]) -> Callable[[], None]:
    operation = _updates(written)
    for using in ALIASES:
        operation = transaction.atomic(using=using)(operation)
    return operation


def _orm_write() -> Callable[[], None]:
    rows = row_ids()

    def write() -> None:
        with transaction.atomic():
            BlockRow.objects.filter(pk=next(rows)).update(value=models.F("value") + 1)

    return write


def _updates(written: Sequence[str]) -> Callable[[], None]:
    rows = row_ids()

    def update() -> None:
        row = next(rows)
        for using in written:
            with connections[using].cursor() as cursor:
                cursor.execute(UPDATE, (row,))

    return update
