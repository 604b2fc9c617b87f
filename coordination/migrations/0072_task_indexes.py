"""Reserves this migration's number."""

from django.db import migrations


class Migration(migrations.Migration):
    dependencies = [("coordination", "0071_list_indexes")]
    operations = []
