"""Lets a committing transaction pin its lock's lease, which then cannot be removed."""

from coordination.migrations._functions import ReplaceFunctions
from coordination.migrations._online import OnlineMigration

# The earlier definitions lack the settings that migration 0034 added after them.
RESTORE_PLANS = "".join(
    f"ALTER FUNCTION concord_lock_{name} SET enable_seqscan = off SET enable_bitmapscan = off "
    "SET enable_sort = off SET jit = off SET plan_cache_mode = force_generic_plan;"
    for name in ("release", "renew", "force")
)


class Migration(OnlineMigration):
    dependencies = [("coordination", "0079_commit_counts")]
    operations = [
        ReplaceFunctions(
            "0080_lock_pins.sql", requires="concord_lock_acquire", reverse_sql=RESTORE_PLANS
        )
    ]
