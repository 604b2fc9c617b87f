"""Fills a site with task results, scheduled tasks and dead letters."""

from bench.aged.copies import copy_statement
from bench.aged.site import Site, step
from bench.dashboard.system import wait_until

_RESULT = {
    "id": "left(md5(n::text), 20)",
    "call": "jsonb_set(t.call, '{kwargs,order_id}', to_jsonb(n))",
    "forget_at": "t.finished_at + interval '7 days' - ago * interval '1 s'",
}
_STATE = """status, started_at, last_attempted_at, finished_at, workers, errors, receipt, is_last,
    forget_at"""
_ADD_ROWS_OF_MESSAGES = f"""
WITH t AS MATERIALIZED (SELECT * FROM concord_task WHERE status = 'FAILED' OR finished_at IS NULL)
INSERT INTO concord_task (id, call, enqueued_at, {_STATE})
SELECT m.message, m.body::jsonb,
    t.enqueued_at - ('x' || left(md5(m.message), 4))::bit(16)::int * interval '9 s', {_STATE}
FROM concord_queue_message m JOIN t ON (t.status = 'READY') = (m.stage = 1)
ORDER BY 3 ON CONFLICT DO NOTHING"""


def add_tasks(site: Site, *, results: int, scheduled: int, dead: int) -> None:
    """Pass one task of each kind through a real worker, and copy it."""
    site.run(*step("enqueue_each_task"))
    with site.concord("run-tasks"):
        have_run = "SELECT count(finished_at) = 2 FROM concord_task"
        wait_until("the first tasks", lambda: site.value(have_run))
    site.sql(copy_statement(site, "concord_task", "status = 'SUCCESSFUL'", _RESULT, count=results))
    site.run(*step("copy_messages", scheduled, dead))
    site.sql(_ADD_ROWS_OF_MESSAGES)
