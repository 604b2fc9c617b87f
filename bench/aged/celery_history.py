"""Fills a site with a day of Celery tasks, countdowns and a backlog."""

from bench.aged.copies import BULK_SESSION
from bench.aged.site import Site, step

_SECOND_US = 1_000_000
_DAY_US = 86_400 * _SECOND_US
_SPAN_US = _DAY_US - 3_600 * _SECOND_US
"""A little less than a day, so that nothing is pruned during a run."""
_LEASE_US = 10 * _SECOND_US
_NOW = "(extract(epoch FROM now()) * 1e6)::bigint"
_INSERT = """
INSERT INTO concord_celery_message (id, node, task_id, task, retries, queue, priority, state, error,
    sends, starts, created_us, eta_us, expires_us, sent_us, started_us, ended_us, due_us)"""
_ENDED = f"""{BULK_SESSION}; {_INSERT}
SELECT md5(n::text), 'shop', md5(n::text), task, 0, queue, 0, state, error, 1, 1,
    at - 300000, 0, 0, at - 290000, at - 100000, at,
    at + {_DAY_US} * CASE state WHEN 'failed' THEN 7 ELSE 1 END
FROM (
    SELECT n, {_NOW} - {_SPAN_US} + n::bigint * {_SPAN_US} / {{count}} AS at,
        CASE WHEN n = 777 THEN 'shop.rare' ELSE 'shop.task' || n % 20 END AS task,
        CASE WHEN n % 4 = 0 THEN 'mail' ELSE 'celery' END AS queue,
        CASE WHEN n % 106 = 0 THEN 'failed' WHEN n % 106 < 6 THEN 'retried' ELSE 'succeeded' END
            AS state,
        CASE WHEN n % 106 < 6 THEN 'TimeoutError' ELSE '' END AS error
    FROM generate_series(1, {{count}}) n) s"""
_WAITING = f"""{BULK_SESSION}; {_INSERT}
SELECT md5('{{queue}}' || n), 'shop', md5('{{queue}}' || n), 'shop.{{queue}}', 0, '{{queue}}', 0,
    'sent', '', 1, 0, at, {{eta}}, 0, at, 0, 0, greatest(at, {{eta}}) + {_LEASE_US}
FROM (SELECT n, {_NOW} - {{count}} + n AS at FROM generate_series(1, {{count}}) n) s"""
_IS_SUMMED_UP = f"""
SELECT (SELECT count(*) FROM concord_celery_message WHERE state = 'succeeded' AND node = 'shop'
        AND due_us > (SELECT max(until_us) FROM concord_celery_rollup WHERE outcome = 'success')
            + {_DAY_US}) BETWEEN 0 AND 2000
    AND EXISTS (SELECT FROM concord_celery_rollup WHERE outcome = 'success')
    AND EXISTS (SELECT FROM concord_history WHERE key = 'export' AND backlog > 0)"""


def add_celery_tasks(site: Site, successes: int) -> None:
    backlog = successes // 20
    site.sql(_ENDED.format(count=successes * 106 // 100))
    site.run(*step("fill_celery_queue", "export", backlog))
    site.sql(_WAITING.format(queue="export", count=backlog, eta=0))
    site.sql(_WAITING.format(queue="remind", count=successes // 5, eta=f"at + {3 * _DAY_US}"))
    site.sql("VACUUM ANALYZE")


def is_summed_up(site: Site) -> bool:
    """Return whether the sweeper's rollups and the observer's history have reached the present."""
    return bool(site.value(_IS_SUMMED_UP))
