"""Multiplies rows in SQL, because a week of calls would take hours."""

from collections.abc import Mapping

from bench.aged.site import Site

WEEK_S = 7 * 86_400 - 14_400
"""A little less than a week, so that nothing expires during a run."""
# Without triggers, the cap on unobserved events does not drop the copies.
BULK_SESSION = "SET session_replication_role = replica; SET jit = off; SET work_mem = '512MB'"
TIMESTAMP = "timestamp with time zone"


def column_types(site: Site, table: str) -> dict[str, str]:
    query = f"""
        SELECT attname, atttypid::regtype::text FROM pg_attribute
        WHERE attrelid = '{table}'::regclass AND attnum > 0 AND NOT attisdropped ORDER BY attnum"""
    return dict(site.sql(query))


def copy_statement(
    site: Site,
    table: str,
    where: str,
    changes: Mapping[str, str | None],
    *,
    count: int,
    period_s: int = WEEK_S,
) -> str:
    """Return SQL that copies the rows `t` for n = 1 to `count`, each to `ago` seconds earlier.

    The copies cover the week's first `period_s`. `changes` has SQL for some columns, or None for
    the default. New ids keep the order of the originals.
    """
    values: dict[str, str | None] = {
        name: f't."{name}"' + (" - ago * interval '1 s'" if kind == TIMESTAMP else "")
        for name, kind in column_types(site, table).items()
    }
    values.update(changes)
    selected = {f'"{name}"': value for name, value in values.items() if value}
    order = "ORDER BY n, t.id" if None in changes.values() else ""
    return f"""{BULK_SESSION};
        WITH t AS MATERIALIZED (SELECT * FROM {table} WHERE {where})
        INSERT INTO {table} ({", ".join(selected)}) SELECT {", ".join(selected.values())}
        FROM (SELECT n, {WEEK_S} + 900 - n * {period_s}::bigint / {count} AS ago
            FROM generate_series(1, {count}) n) s, t {order}"""
