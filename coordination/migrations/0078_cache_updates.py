"""Keeps the retry of a rejected write-back change from bringing a deleted row back."""

from django.db import models

from coordination.migrations._existing import AddFieldWhereMissing
from coordination.migrations._online import OnlineMigration


class Migration(OnlineMigration):
    dependencies = [("coordination", "0077_free_runs")]
    locked_tables = ["concord_cache_dead_letter"]
    operations = [
        AddFieldWhereMissing("cachedeadletter", "is_update", models.BooleanField(db_default=False)),
    ]
