"""No statement reads more rows because many have ended or wait, whatever the statistics say."""

from dataclasses import replace
from uuid import UUID

import pytest
from django.db import connection

from coordination import conf
from coordination.base.portable_sql import PortableSql
from coordination.celery_outbox import secret_removal
from coordination.celery_outbox.core.loss_rules import QueueWorker
from coordination.celery_outbox.core.states import CeleryState
from coordination.celery_outbox.core.transitions import MessageEvent
from coordination.celery_outbox.core.vanishing import BrokerEvidence
from coordination.celery_outbox.message_runs import OnceRecord
from coordination.celery_outbox.row_sql import INDEXED_TABLE, TABLE
from coordination.celery_outbox.run_endings import RunEnding
from coordination.celery_outbox.sending import consumers
from coordination.celery_outbox.sending.repository import SavedMessages
from coordination.celery_outbox.sweeper import job, repository, vanished_messages
from coordination.celery_outbox.sweeper.due_times import DueSearch
from coordination.celery_outbox.sweeper.repository import DueMessages
from coordination.celery_outbox.sweeper.surroundings import Surroundings
from coordination.celery_outbox.sweeper.vanished_messages import QueueCheck
from coordination.celery_outbox.worker.repository import ClaimedMessages, ClaimRequest
from coordination.connections.celery import consumers as celery_consumers

pytestmark = pytest.mark.django_db(transaction=True)

WINDOW_ROWS = 150
READ_MAX = 20 * WINDOW_ROWS
PAGES_MAX = 60
HOUR_US = 3_600_000_000
#: The overdue rows are oldest first, and ended rows are due in the future.
_FILL = f"""
INSERT INTO {TABLE} (id, node, task_id, task, retries, queue, priority, state, payload, created_us,
    sent_us, eta_us, expires_us, due_us)
SELECT %(prefix)s || n, %(node)s, %(prefix)s || n, 'task', 0, 'celery', 0, %(state)s, 'payload',
    %(now)s - {HOUR_US} + n, %(now)s - {HOUR_US} + n, 0, 0, %(now)s + %(due_in)s + n
FROM generate_series(1, %(rows)s) n"""
_READ = f"""
SELECT seq_tup_read + (SELECT sum(idx_tup_read) FROM pg_stat_user_indexes WHERE relid = t.relid),
    (SELECT idx_blks_hit + idx_blks_read FROM pg_statio_user_tables WHERE relid = t.relid)
FROM pg_stat_user_tables t WHERE relid = '{TABLE}'::regclass"""


@pytest.fixture(autouse=True)
def _shrink_windows(monkeypatch, settings):
    settings.COORDINATION = settings.COORDINATION | {"CELERY_OUTBOX": True}
    execute(f"TRUNCATE {TABLE}")  # dead index entries would count
    monkeypatch.setattr(repository, "CHECK_ROWS", WINDOW_ROWS)
    monkeypatch.setattr(repository, "CHECK_PAGES", 2)
    monkeypatch.setattr(celery_consumers, "REPLY_S", 0.01)
    monkeypatch.setattr(repository, "BATCH_SIZE", WINDOW_ROWS)
    monkeypatch.setattr(vanished_messages, "COUNT_MAX", WINDOW_ROWS)
    execute(f"ALTER TABLE {TABLE} SET (autovacuum_enabled = false)")
    yield
    execute(f"TRUNCATE {TABLE}")
    execute(f"ALTER TABLE {TABLE} RESET (autovacuum_enabled)")


def execute(sql, params=None):
    with connection.cursor() as cursor:
        cursor.execute(sql, params)


def fill(prefix, state, rows, due_in_us):
    now_us, node = DueMessages("default").now_us(), conf.current().node
    values = {"prefix": prefix, "state": state, "rows": rows, "due_in": due_in_us}
    execute(_FILL, {"node": node, "now": now_us, **values})


def rows_read(action):
    """Return the rows and the index pages that the pool's connection reads with its plans."""
    sql, counts = PortableSql("default"), []
    for step in (lambda: None, action):
        step()
        sql.value("SELECT pg_stat_force_next_flush()")
        counts += sql.rows(_READ)
    return [int(after - before) for before, after in zip(*counts, strict=True)]


def check(*, depth, is_served):
    rows = DueMessages("default")
    now_us = rows.now_us()
    worker = QueueWorker("id", 0, now_us, 0, claims=True, is_receiving=is_served)
    seen = Surroundings(
        depths={"celery": depth},
        workers={"celery": [worker]},
        now_us=now_us,
        broker=BrokerEvidence(),
        purges_us={},
    )
    QueueCheck(rows, "celery", [0], seen, now_us).run()


def hold():
    check(depth=0, is_served=True)
    PortableSql("default").change(
        f"UPDATE {INDEXED_TABLE} SET due_us = {{now}} WHERE id {{among}}",
        among=[f"bulk{number}" for number in range(WINDOW_ROWS + 1)],
    )
    check(depth=0, is_served=True)


def actions():
    due, claimed = DueMessages("default"), ClaimedMessages("default")
    saved = SavedMessages("default")
    request = ClaimRequest(
        **dict.fromkeys(("id", "copy_id", "task_id", "task", "owner", "worker"), "few1"),
        **dict.fromkeys(("may_rerun", "has_once", "is_redelivered"), False),
        retries=0,
    )
    ending = RunEnding(
        **dict.fromkeys(("id", "owner"), "few1"),
        using="default",
        event=MessageEvent.END_RUN,
        state=CeleryState.SUCCEEDED,
        once_record=OnceRecord("default", UUID(int=1)),
    )
    return {
        "poll": lambda: PortableSql("default").value(job.job().work.sql),
        "expire runs": lambda: due.expire_runs(due.now_us()),
        "list queues": due.waiting_queues,
        "check of a backlog": lambda: check(depth=10**6, is_served=True),
        "check without a worker": lambda: check(depth=WINDOW_ROWS - 1, is_served=False),
        "first due": DueSearch("default").find,
        "last held": lambda: due.last_held_us("celery"),
        "other brokers": lambda: due.hold_unwatched(
            CeleryState.SENT, first_us=0, until_us=due.now_us(), watched=[""]
        ),
        "retain": lambda: secret_removal.retain_before_sending(
            PortableSql("default"), first_us=0, limit=10
        ),
        "retain one": lambda: secret_removal.retain_arguments(PortableSql("default"), ["few1"]),
        "prune": lambda: due.prune(due.now_us()),
        "claim": lambda: claimed.claim(request),
        "renew": lambda: claimed.renew(["few1", "few2"], worker="few1"),
        "end": lambda: claimed.finish(ending),
        "end and claim": lambda: claimed.end_and_claim([ending], [replace(request, id="few2")]),
        "wait": lambda: claimed.hold(["few3", "few4"], holder="holder", hold_us=1),
        "end the holds of a worker": lambda: due.end_holds("holder"),
        "revoke": lambda: claimed.revoke(["few3"]),
        "hold": hold,
        "take": lambda: saved.take([*saved.due(limit=10, brokers=[""], after_us=0), "few4"]),
        "read the consumers": lambda: consumers.read("default", [""]),
        "verify": lambda: saved.untouched(["few4"]),
        "postpone": lambda: saved.postpone(["few4"], OSError(), delay_s=1),
    }


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("statistics", ["empty", "few", "other", "current"])
@pytest.mark.parametrize("state", ["succeeded", "sent"])
@pytest.mark.parametrize("rows", [20_000, pytest.param(1_000_000, marks=pytest.mark.soak)])
def test_rows_read_do_not_grow_with_the_table(rows, state, statistics):
    if statistics == "other":
        fill("earlier", "failed", 2_000, -HOUR_US)
        execute(f"ANALYZE {TABLE}")
        execute(f"DELETE FROM {TABLE}")
    if statistics == "empty":
        execute(f"VACUUM ANALYZE {TABLE}")
    fill("few", "sent", 5, -HOUR_US)
    if statistics == "few":
        execute(f"ANALYZE {TABLE}")
    for _ in range(7):  # PostgreSQL keeps a plan after five runs
        for action in actions().values():
            action()
    fill("bulk", state, rows, -HOUR_US if state == "sent" else HOUR_US)
    if statistics == "current":
        execute(f"ANALYZE {TABLE}")

    read = {name: rows_read(action) for name, action in actions().items()}

    assert not {name: entries for name, (entries, _) in read.items() if entries > READ_MAX}
    # An index can be scanned without a match. Changing a window of rows needs many pages anyway.
    del read["hold"], read["check without a worker"]
    assert not {name: pages for name, (_, pages) in read.items() if pages > PAGES_MAX}
