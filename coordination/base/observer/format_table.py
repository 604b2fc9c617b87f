"""The model whose table marks a database's storage format."""

from django.db import models

from coordination.kernel.storage_format import FORMAT


class StorageFormat(models.Model):
    """An empty table, which only has a name. See `connections/django_db/table_format.py`."""

    id = models.IntegerField(primary_key=True)

    class Meta:
        db_table = f"concord_format_{FORMAT}"
        default_permissions = ()

    def __str__(self) -> str:
        return str(FORMAT)
