"""Overrides `synchronous_commit = off` in transactions, and refuses writes to foreign tables."""

from coordination.migrations._functions import ReplaceFunctions
from coordination.migrations._online import OnlineMigration

# The earlier definitions lack the settings that migration 0038 added.
RESTORE_PLANS = "".join(
    f"ALTER FUNCTION {name} SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off;"
    for name in ("concord_begin", "concord_enlist", "concord_decide")
)


class Migration(OnlineMigration):
    dependencies = [("coordination", "0062_claim_plans")]
    operations = [
        ReplaceFunctions("0063_branches.sql", requires="concord_seal"),
        ReplaceFunctions(
            "0063_coordinator.sql", requires="concord_vote", reverse_sql=RESTORE_PLANS
        ),
    ]
