"""Lets PostgreSQL free the locks of a process that has no session left."""

from coordination.migrations._function_columns import AddFunctionColumn
from coordination.migrations._functions import ReplaceFunctions
from coordination.migrations._online import OnlineMigration
from coordination.migrations._postgresql import CopyGrants

TABLE, FUNCTION = "concord_lock_claim", "concord_lock_acquire"
# The earlier definitions lack the settings that migration 0034 added after them.
RESTORE_PLANS = "".join(
    f"ALTER FUNCTION concord_lock_{name} SET enable_seqscan = off SET enable_bitmapscan = off "
    "SET enable_sort = off SET jit = off SET plan_cache_mode = force_generic_plan;"
    for name in ("acquire", "heartbeat", "expire")
)


class Migration(OnlineMigration):
    dependencies = [("coordination", "0100_counter_bounds")]
    locked_tables = [TABLE]
    operations = [
        AddFunctionColumn("lockclaim", "alive_until_us", table=TABLE, requires=FUNCTION),
        ReplaceFunctions(
            "0101_lock_processes.sql",
            requires=FUNCTION,
            reverse_sql=f"{RESTORE_PLANS} DROP TABLE IF EXISTS concord_lock_process",
        ),
        CopyGrants("concord_lock_process", like=TABLE),
    ]
