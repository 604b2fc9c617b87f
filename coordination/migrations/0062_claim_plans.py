"""Keeps a claim from reading every transaction with a plan that was cached for a small table."""

from coordination.migrations._functions import ReplaceFunctions
from coordination.migrations._online import OnlineMigration


class Migration(OnlineMigration):
    dependencies = [("coordination", "0061_expired_lease_reports")]
    operations = [
        ReplaceFunctions("0062_claim_plans.sql", requires="concord_claim_branches"),
    ]
