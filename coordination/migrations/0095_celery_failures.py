"""Adds the error of a Celery task's failed run."""

from django.db import models

from coordination.migrations._existing import AddFieldWhereMissing
from coordination.migrations._online import OnlineMigration


class Migration(OnlineMigration):
    dependencies = [("coordination", "0094_celery_saving")]
    locked_tables = ["concord_celery_message"]
    operations = [
        AddFieldWhereMissing("celerymessage", "failure", models.BinaryField(null=True)),
    ]
