"""Fills a site with orders, each with a lock name, a counter and a transaction.

One order goes through the API. A real observer records, audits and packs a sample of its copies,
and SQL repeats the result over the week.
"""

import time

from bench.aged.copies import BULK_SESSION, TIMESTAMP, WEEK_S, column_types, copy_statement
from bench.aged.site import ALIASES, Site, step
from bench.dashboard.system import wait_until

SAMPLE = 1_000
MARK = "aaa000"
"""A part of each name in the sample. A repetition has its number in place of the zeros."""
_EVENT_DATA = f"""
CASE object WHEN 'transaction' THEN t.data ELSE t.data || jsonb_strip_nulls(jsonb_build_object(
    'id', '{MARK}' || left(md5(n::text), 14),
    'token', (t.data->>'token')::bigint - ago * 1000000,
    'until', (t.data->>'until')::bigint - ago * 1000000)) END"""
_IS_OBSERVED = """
SELECT NOT EXISTS (SELECT FROM concord_event_row WHERE seq IS NULL)
    AND NOT EXISTS (SELECT FROM concord_event_row OFFSET 50)
    AND NOT EXISTS (SELECT FROM concord_transaction WHERE audited_at IS NULL)
    AND NOT EXISTS (SELECT FROM concord_verdict WHERE state = 'CHECKING')"""
_IS_PACKED = "SELECT count(*) < 100 FROM concord_lock_record"
_NUMBERED_TABLES = ("event_row", "branch", "lock_grant", "packed_record")
_TABLES = (
    "counter",
    "counter_record",
    "counter_watch",
    "lock_record",
    "lock_watch",
    "transaction",
    "transaction_record",
    "witness",
    "event_batch",
    *_NUMBERED_TABLES,
)
_NAME_COLUMNS = ("key", "name", "names", "counter", "gid", "transaction_id", "branch_gid")
_PACKED_NAMES = """
SELECT 'concord_lock_record ' || r.key, b.id, 1
FROM concord_packed_record b, unnest(concord_lock_record) r
UNION ALL SELECT 'concord_lock_grant ' || r.key, b.id, 1
FROM concord_packed_record b, unnest(concord_lock_grant) r
UNION ALL SELECT 'concord_transaction_record ' || r.gid, b.id, 1
FROM concord_packed_record b, unnest(concord_transaction_record) r
UNION ALL SELECT 'concord_event_batch ' || name, -last_seq, count(*)
FROM concord_batched_event WHERE object = 'transaction' GROUP BY 1, 2"""


def add_orders(site: Site, count: int) -> None:
    periods = count // SAMPLE
    _add_sample(site, WEEK_S // periods)
    site.sql("ANALYZE concord_event_row, concord_transaction, concord_branch")
    with site.concord("observe"):
        wait_until("the audit of the orders", lambda: site.value(_IS_OBSERVED), seconds=900)
    with site.concord("observe"):  # A new observer begins with a full pass of packing.
        wait_until("the packing of the orders", lambda: site.value(_IS_PACKED), seconds=300)
    _Repetition(site, periods).run()
    for alias in ALIASES:
        site.sql("VACUUM ANALYZE", alias)


def _add_sample(site: Site, period_s: int) -> None:
    def multiply(table: str, where: str, alias: str = "default", **changes: str | None) -> None:
        copy = copy_statement(site, table, where, changes, count=SAMPLE, period_s=period_s)
        # Pruning follows the order of events, so today's original must not come first.
        site.sql(f"{copy}; DELETE FROM {table} WHERE {where}", alias)

    site.run(*step("place_recorded_order", "SEED"))
    seed = site.value("SELECT gid FROM concord_transaction")
    gid = f"'shop-{int(time.time()) - 900:x}-{MARK}' || lpad(n::text, 10, '0')"
    name = f"replace(replace(t.name, 'SEED', '{MARK}-' || n), '{seed}', {gid})"
    is_seed = f"name LIKE '%SEED' OR name = '{seed}'"
    multiply("concord_counter", is_seed, name=name)
    multiply("concord_event_row", is_seed, id=None, name=name, data=_EVENT_DATA)
    multiply("concord_transaction", f"gid = '{seed}'", gid=gid)
    multiply("concord_branch", f"transaction_id = '{seed}'", id=None, transaction_id=gid)
    branch_gid = f"replace(t.branch_gid, '{seed}', {gid})"
    for alias in ALIASES:
        multiply("concord_witness", f"branch_gid ~ '{seed}'", alias, branch_gid=branch_gid)
    site.sql("DELETE FROM concord_lock_answer; SELECT concord_lock_tidy(0, 'database shop')")


class _Repetition:
    """Copies the observed sample into each further period `k`, with later times and positions."""

    def __init__(self, site: Site, periods: int) -> None:
        self._site = site
        self._periods = periods
        self._period_s = WEEK_S // periods
        self._span = site.value("SELECT nextval('concord_event_id_seq')")
        self._copies = f"""(SELECT k::bigint, 'aaa' || lpad(k::text, 3, '0') AS mark
            FROM generate_series(1, {periods - 1}) k OFFSET 0) s"""

    def run(self) -> None:
        site = self._site
        site.sql(f"""{BULK_SESSION};
            WITH e(name, batch, size) AS MATERIALIZED ({_PACKED_NAMES})
            INSERT INTO concord_name_record (hash, batch, size)
            SELECT hashtextextended(replace(name, '{MARK}', mark), 0),
                batch + sign(batch)::int * k * {self._span}, size
            FROM {self._copies}, e""")
        for table in _TABLES:
            site.sql(self._repeat(f"concord_{table}"))
        site.sql(self._repeat("concord_witness"), "bank")
        last = self._span * self._periods
        for table in _NUMBERED_TABLES:
            site.sql(f"SELECT setval(pg_get_serial_sequence('concord_{table}', 'id'), {last})")
        site.sql(f"""UPDATE concord_cursor SET seq = seq + {last - self._span}
            WHERE name ~ '^feed$|-audit$|-packed$|^history-events$'""")

    def _repeat(self, table: str) -> str:
        return f"""{BULK_SESSION};
            WITH t AS MATERIALIZED (SELECT * FROM {table} x WHERE strpos(x::text, '{MARK}') > 0)
            INSERT INTO {table} SELECT c.*
            FROM {self._copies}, LATERAL (SELECT {self._columns(table, "t")} FROM t OFFSET 0) c"""

    def _columns(self, table: str, row: str) -> str:
        columns = column_types(self._site, table).items()
        return ", ".join(self._column(f'{row}."{name}"', name, kind) for name, kind in columns)

    def _column(self, value: str, name: str, kind: str) -> str:
        shift = f"k * {self._span}"
        if kind.endswith("_packed[]"):
            element = kind.removesuffix("[]")
            record = f"ROW({self._columns(element, 'r')})::{element}"
            value = f"(SELECT array_agg({record}) FROM unnest({value}) r)"
        elif name == "body":
            ids = f"""(SELECT jsonb_agg(id::bigint + {shift})
                FROM json_array_elements_text(t.body->'id') id)"""
            body = f"jsonb_set(t.body::jsonb, '{{id}}', {ids})"
            value = f"replace({body}::text, '{MARK}', mark)::json"
        elif name in _NAME_COLUMNS:
            value = f"replace({value}::text, '{MARK}', mark)::{kind}"
        elif kind == TIMESTAMP:
            value += f" + k * interval '{self._period_s} s'"
        elif name in ("newest_us", "lowest", "highest"):
            value += f" + k * {self._period_s * 10**6}"
        elif kind == "bigint" and name in ("id", "seq", "feed_seq", "first_seq", "last_seq"):
            value += f" + {shift}"
        elif name == "ids":
            value = f"int8range(lower(t.ids) + {shift}, upper(t.ids) + {shift})"
        return value
