"""Lets the retry of a rejected write-back change write only the fields that it changed."""

from django.db import models

from coordination.migrations._existing import AddFieldWhereMissing
from coordination.migrations._online import OnlineMigration


class Migration(OnlineMigration):
    dependencies = [("coordination", "0098_signed_calls")]
    locked_tables = ["concord_cache_dead_letter"]
    operations = [
        AddFieldWhereMissing("cachedeadletter", "changed_fields", models.TextField(null=True)),
    ]
