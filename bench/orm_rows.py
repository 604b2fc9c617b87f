"""The benchmark's rows, for the cases that use the ORM."""

from django.db import models


class BlockRow(models.Model):
    """The table of `bench.rows`. Like most frequently updated columns, `value` has no index."""

    id = models.IntegerField(primary_key=True)
    value = models.IntegerField()

    class Meta:
        app_label = "bench"
        db_table = "bench_row"
        managed = False

    def __str__(self) -> str:
        return f"row {self.id}"


def update_row(using: str, row: int) -> None:
    BlockRow.objects.using(using).filter(pk=row).update(value=models.F("value") + 1)
