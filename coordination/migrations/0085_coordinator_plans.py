"""Caches the plans of the coordinator's queries, and lets a block wait for votes in the server."""

from coordination.migrations._functions import ReplaceFunctions
from coordination.migrations._online import OnlineMigration


class Migration(OnlineMigration):
    dependencies = [("coordination", "0084_small_statements")]
    operations = [ReplaceFunctions("0085_coordinator_plans.sql", requires="concord_vote")]
