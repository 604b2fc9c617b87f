"""SQL expressions for the times in health queries."""


def sql_ms(expression: str) -> str:
    """Return SQL for an interval, or for a timestamp since the epoch, in milliseconds."""
    return f"(extract(epoch FROM {expression}) * 1000)::bigint"


def sql_ago(ms: int | str) -> str:
    """Return SQL for the time `ms` milliseconds ago. `ms` is a number or an SQL expression."""
    return f"statement_timestamp() - {ms} * interval '1 millisecond'"
