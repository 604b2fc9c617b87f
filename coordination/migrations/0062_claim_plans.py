"""Keeps a claim from reading every transaction with a plan that was cached for a small table."""

from django.db import migrations

from coordination.migrations._functions import ReplaceFunctions


class Migration(migrations.Migration):
    dependencies = [("coordination", "0061_expired_lease_reports")]
    operations = [
        ReplaceFunctions("0062_claim_plans.sql", requires="concord_claim_branches"),
    ]
