"""Reserves this migration's number."""

from django.db import migrations


class Migration(migrations.Migration):
    dependencies = [("coordination", "0070_failed_attempts")]
    operations = []
