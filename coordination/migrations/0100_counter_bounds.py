"""Saves a counter's bounds with it. An existing counter gets them at its next write with bounds."""

from coordination.migrations._function_columns import AddFunctionColumn
from coordination.migrations._functions import ReplaceFunctions
from coordination.migrations._online import OnlineMigration

TABLE, FUNCTION = "concord_counter", "concord_counter_change"


class Migration(OnlineMigration):
    dependencies = [("coordination", "0099_cache_changed_fields")]
    locked_tables = [TABLE]
    operations = [
        AddFunctionColumn("counterrow", "minimum", table=TABLE, requires=FUNCTION),
        AddFunctionColumn("counterrow", "maximum", table=TABLE, requires=FUNCTION),
        ReplaceFunctions("0100_counter_bounds.sql", requires=FUNCTION),
    ]
