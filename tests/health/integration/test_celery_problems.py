"""Health and the doctor name the Celery tasks that fail, wait, are lost or are held."""

import pytest
from django.db import connections, transaction

from coordination.celery_outbox.operator import databases, health_queries, sweeper_presence
from coordination.celery_outbox.operator.databases import now_us
from coordination.health.api import read_health, reset_health, uses_celery_outbox
from coordination.health.doctor import database, health_messages
from coordination.health.probes import celery_inspection
from coordination.health.types import Cause, HealthStatus
from coordination.workers.supervisor.roles import ProjectFacts, Role, needed_roles
from tests.support.celery_rows import SECOND_US, see_worker, store_messages
from tests.support.databases import ALIASES
from tests.support.health import all_processes_running

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)

FAILING = (Cause.CELERY_TASK_FAILING, "shop.send")
UNSERVED = (Cause.CELERY_WORKER_MISSING, "mail")
STALLED = (Cause.OUTBOX_STALLED, "bank_a celery")
ROWS_READ = """
SELECT seq_tup_read + idx_tup_fetch FROM pg_stat_xact_user_tables
WHERE relid = 'concord_celery_message'::regclass"""


@pytest.fixture(autouse=True)
def _running():
    with all_processes_running():
        yield
    reset_health()


def problems():
    return {problem.key: problem for problem in read_health(fresh=True).problems}


def test_a_task_that_keeps_retrying_is_named_beside_healthy_ones():
    store_messages("succeeded", 50, task="shop.fine")
    store_messages("retried", 3, ago_s=10, error="OSError", using="bank_a")
    store_messages("retried", 3, ago_s=5, error="OSError")
    assert problems() == {}, "a failover could still explain these"
    store_messages("retried", ago_s=35, error="OSError")

    assert set(problems()) == {FAILING}
    (message,) = health_messages.messages(read_health())
    assert "shop.send is failing: OSError. 7 of the last 7 attempts" in message.msg


def test_waiting_runs_neither_fail_nor_hide_a_failing_task(monkeypatch):
    monkeypatch.setattr(health_queries, "SAMPLE_ROWS", 12)
    for ago_s in (50, 40, 30, 20, 10, 5):
        store_messages("retried", ago_s=ago_s, error="OSError")
        store_messages("postponed", 15, ago_s=ago_s - 4, task="celery.chord_unlock")

    assert set(problems()) == {FAILING}


def test_successes_in_another_database_and_after_a_resend_outweigh_failures():
    for ago_s in (50, 40, 30, 20, 10, 2):
        store_messages("retried", ago_s=ago_s, error="OSError")
        store_messages("succeeded", 2, ago_s=ago_s - 1, using="bank_a", sends=2)

    assert problems() == {}


def test_failures_are_compared_only_with_successes_of_the_same_time(monkeypatch):
    monkeypatch.setattr(health_queries, "ENDED_ROWS", 4)
    for ago_s in (50, 45, 40, 35, 30, 25, 20):
        store_messages("retried", ago_s=ago_s, error="OSError")
        store_messages("succeeded", 3, ago_s=ago_s - 1)
    store_messages("succeeded", 5, task="shop.busy")

    assert problems() == {}


def test_a_burst_of_failures_ends_with_later_successes():
    store_messages("failed", 95, ago_s=20, error="KeyError")
    assert problems()[FAILING].status is HealthStatus.DOWN

    store_messages("succeeded", 3)

    assert problems() == {}


def fail_among_successes(task, *ago_s, then=None, error="KeyError", retries=0):
    """Store failed calls. `then` is the state of their retries, which are due in two minutes."""
    store_messages("succeeded", 50, task=task, ago_s=1)
    due_us = now_us("default") + 120 * SECOND_US
    for seconds in ago_s:
        state = "retried" if then else "failed"
        (row,) = store_messages(state, ago_s=seconds, task=task, error=error, retries=retries)
        if then:
            retry = {"task": task, "task_id": row.task_id, "retries": retries + 1, "eta_us": due_us}
            store_messages(then, using="bank_a", **retry)


def test_a_task_that_keeps_failing_for_some_inputs_is_named():
    spread = (60, 50, 40, 30, 20, 10)
    fail_among_successes("no-retries", *spread)
    fail_among_successes("distant-retries", *spread, then="sent")
    fail_among_successes("few-retries", 60, 50, 40)
    fail_among_successes("few-retries", 30, 20, 10, then="sent", retries=1)
    fail_among_successes("rare", 60, 50, 20, 10)
    fail_among_successes("recovered", *spread, then="succeeded")
    fail_among_successes("revoked", *spread, then="revoked")
    fail_among_successes("stopped", *(seconds + 100 for seconds in spread))
    fail_among_successes("outage", 90, 55, 50, 48, 45, 40, 2)
    fail_among_successes("outage-with-retries", 90, 55, 50, 48, 45, 40, then="sent")

    found = {subject: problem for (_cause, subject), problem in problems().items()}

    assert set(found) == {"no-retries", "distant-retries", "few-retries"}
    assert str(found["no-retries"].title).endswith("keeps failing for some inputs: KeyError")
    assert str(found["distant-retries"].effect).startswith("At least 6 calls have failed")


def test_failures_are_seen_to_last_although_the_latest_fill_the_sample(monkeypatch):
    for module in (health_queries, celery_inspection):
        monkeypatch.setattr(module, "SAMPLE_ROWS", 12)
    fail_among_successes("shop.send", *range(1, 60, 2))

    assert "for some inputs" in str(problems()[FAILING].title)


def test_due_tasks_without_a_worker_are_named_behind_other_backlogs_and_countdowns(monkeypatch):
    monkeypatch.setattr(health_queries, "SAMPLE_ROWS", 3)
    store_messages("sent", 5, ago_s=900, queue="busy")
    see_worker("busy", is_receiving=False)
    store_messages("sent", 5, ago_s=600, due_us=now_us("default") + 3600 * SECOND_US)
    store_messages("sent", ago_s=20, queue="new")
    see_worker(ago_s=40)
    assert problems() == {}

    store_messages("sent", ago_s=50)

    assert {key: each.status for key, each in problems().items()} == {UNSERVED: HealthStatus.DOWN}


def test_another_services_queue_is_in_order_while_it_drains():
    store_messages("sent", ago_s=600, using="bank_a")
    store_messages("handed_over", ago_s=60, using="bank_a")
    assert problems()[UNSERVED].status is HealthStatus.DEGRADED

    store_messages("handed_over", ago_s=10)

    assert problems() == {}


@pytest.mark.parametrize(
    ("ago_s", "sends", "due_in_s", "error", "is_stalled"),
    [
        (10, 0, 0, "", False),
        (40, 0, 1, "", True),
        (40, 0, 1, "StoreUnavailable", True),
        (900, 1, -1, "MessageVanished", False),
        (900, 1, -40, "MessageVanished", True),
        (900, 1, 1, "StoreUnavailable", True),
    ],
)
def test_a_saved_row_is_stalled_after_waiting(ago_s, sends, due_in_s, error, is_stalled):
    now = now_us("bank_a")
    created = now - ago_s * SECOND_US
    times = {
        "created_us": created,
        "sent_us": created * sends,
        "due_us": now + due_in_s * SECOND_US,
    }
    store_messages("saved", using="bank_a", sends=sends, error=error, **times)

    assert set(problems()) == ({STALLED} if is_stalled else set())


def test_lost_and_held_tasks_of_all_databases_are_counted_without_the_setting():
    store_messages("held", 2)
    store_messages("held", 3, using="bank_b")
    store_messages("lost", error="WorkerLostError", using="bank_a")
    store_messages("lost", node="another", queue="theirs")

    found = problems()

    assert set(found) == {(Cause.CELERY_TASKS_HELD, "mail"), (Cause.CELERY_TASKS_LOST, "mail")}
    held = found[Cause.CELERY_TASKS_HELD, "mail"]
    assert str(held.effect).startswith("5 tasks have vanished")
    assert held.command.endswith("celery-tasks --state held --queue mail")
    assert uses_celery_outbox()


@pytest.mark.parametrize(
    ("reason", "error", "effect", "fix"),
    [
        ("refused", "PreconditionFailed", "cannot be published", "was: PreconditionFailed."),
        ("partly_refused", "", "other queues may already have", "another copy"),
    ],
)
def test_refused_tasks_have_their_own_advice(reason, error, effect, fix):
    store_messages("held", 2, reason=reason, error=error)

    (held,) = problems().values()

    assert (effect in str(held.effect), fix in str(held.fix)) == (True, True)


def discard_notices():
    health = read_health(fresh=True)
    assert (health.status, list(health_messages.messages(health))) == (HealthStatus.OK, [])
    found = [each for each in health.notices if each.cause is Cause.CELERY_TASKS_DISCARDED]
    return {notice.subject: notice for notice in found}


def test_tasks_that_were_discarded_without_an_operator_are_a_notice_for_a_week(monkeypatch):
    monkeypatch.setattr(health_queries, "SAMPLE_ROWS", 5)
    store_messages("discarded", 2, reason="purged", ago_s=6 * 86_400)
    store_messages("discarded", reason="purged", using="bank_a")
    store_messages("discarded", reason="queue_limit", ago_s=60)
    store_messages("discarded", 10)
    store_messages("discarded", 10, reason="queue_limit", queue="prices")
    store_messages("discarded", reason="purged", queue="old", ago_s=8 * 86_400)
    store_messages("discarded", reason="purged", queue="theirs", node="another")
    store_messages("succeeded", reason="purged", queue="turned-up")

    notices = discard_notices()

    assert set(notices) == {"mail", "prices"}
    assert str(notices["mail"].effect).startswith(
        "A purge has removed 3 tasks. The queue's limits or its dead-letter exchange have removed "
        "1 task."
    )
    assert "5+ tasks" in str(notices["prices"].effect)


@pytest.mark.parametrize("has_statistics", [False, True])
def test_discarded_tasks_cost_what_the_notice_shows(monkeypatch, has_statistics):
    monkeypatch.setattr(health_queries, "SAMPLE_ROWS", 5)
    with connections["default"].cursor() as cursor:
        cursor.execute("TRUNCATE concord_celery_message; ANALYZE concord_celery_message")
        store_messages("discarded", 300, reason="queue_limit", ago_s=60)
        store_messages("discarded", 300)
        if has_statistics:
            cursor.execute("ANALYZE concord_celery_message")
    look = health_queries.OutboxSymptoms.of("default")
    databases.in_each(lambda _using: look.dropped(within_ms=600_000))  # marks dead index entries

    def rows_read(_using):
        with transaction.atomic(), connections["default"].cursor() as cursor:
            cursor.execute(ROWS_READ)
            (before,) = cursor.fetchone()
            look.dropped(within_ms=600_000)
            cursor.execute(ROWS_READ)
            return cursor.fetchone()[0] - before

    assert 6 <= databases.in_each(rows_read, ["default"]).found["default"] < 30


def test_another_projects_rows_do_not_put_the_outbox_in_use():
    store_messages("lost", node="another")

    assert problems() == {}
    assert not uses_celery_outbox()


def test_rows_that_cannot_be_read_are_no_green_light():
    store_messages("succeeded", using="bank_a")
    with connections["bank_a"].cursor() as cursor:
        cursor.execute("ALTER TABLE concord_celery_message RENAME error TO gone")
        try:
            found = problems()
        finally:
            cursor.execute("ALTER TABLE concord_celery_message RENAME gone TO error")

    assert "cannot be read" in str(found[STALLED].title)


def test_the_setting_needs_a_sweeper_on_any_database():
    assert Role.SWEEP not in needed_roles(ProjectFacts(node="shop"))
    assert Role.SWEEP in needed_roles(ProjectFacts(node="shop", has_celery_outbox=True))


@pytest.mark.usefixtures("celery_outbox")
def test_a_missing_sweeper_is_reported_without_heartbeats(monkeypatch):
    monkeypatch.setattr(sweeper_presence, "sends_heartbeats", lambda: False)
    assert set(problems()) == {(Cause.SWEEPER_MISSING, "")}

    sweeper_presence.report()

    assert problems() == {}


@pytest.mark.usefixtures("celery_outbox")
def test_the_doctor_names_a_missing_table_and_function():
    with connections["bank_a"].cursor() as cursor:
        cursor.execute("BEGIN; DROP TABLE concord_celery_worker")
        cursor.execute("DROP FUNCTION concord_celery_save_row")
        try:
            (message,) = database.probe("bank_a", frozenset()).messages
        finally:
            cursor.execute("ROLLBACK")

    assert message.id == "concord.W123"
    assert "concord_celery_worker, concord_celery_save_row()" in message.msg
