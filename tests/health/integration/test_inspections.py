"""Problems that need more than a ping: outboxes, grants, keys, blocked sessions and verdicts."""

import base64
import json
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from datetime import timedelta

import psycopg
import pytest
from celery import current_app
from django.db import connections
from django.db.models.functions import Now

from coordination import distributed_atomic, queue
from coordination.base.observer.records import Verdict
from coordination.connections.postgresql.pool import PostgreSQLPool
from coordination.health import queries, server_checks, thresholds
from coordination.health.api import read_health, reset_health
from coordination.health.records import Incident
from coordination.health.types import Cause
from coordination.management.subcommands import doctor
from coordination.queues.outbox.tables import OutboxMessage
from coordination.transactions.block import declarations
from coordination.transactions.deciding import importing
from coordination.transactions.stores.tables import Branch, Transaction
from coordination.workers.heartbeats.sender import ProcessHeartbeat
from coordination.workers.heartbeats.types import ProcessKind, ProcessStatus
from tests.support.dashboard.workers import known
from tests.support.databases import WITH_LEDGERS
from tests.support.health import all_processes_running
from tests.support.transactions.ledger import execute
from tests.support.waiting import until

pytestmark = WITH_LEDGERS


@pytest.fixture(autouse=True)
def _running(ledgers):
    with all_processes_running():
        yield


def ago(seconds):
    return Now() - timedelta(seconds=seconds)


def problems():
    return {problem.key: problem for problem in read_health(fresh=True).problems}


@contextmanager
def changed(using, change, undo):
    with connections[using].cursor() as cursor:
        cursor.execute(change)
        try:
            yield
        finally:
            cursor.execute(undo)


def outbox_row(using, age_s, name="emails", error=""):
    fields = {"store": "redis", "queue": name, "given": {}, "outgoing": {}, "error": error}
    OutboxMessage.objects.using(using).create(op=str(age_s), created_at=ago(age_s), **fields)


@pytest.mark.parametrize("using", ["default", "bank_a"])
def test_an_old_outbox_row_is_a_problem_unless_its_queue_is_paused(using):
    outbox_row(using, -600)
    outbox_row(using, 900, "paused", "queue_paused: it is paused")
    assert problems() == {}
    outbox_row(using, 40, error="queue_full: it is full")

    problem = problems()[Cause.OUTBOX_STALLED, using]

    assert problem.params["count"] == 1
    assert "it is full" in str(problem.fix)


def test_the_outbox_of_a_database_that_the_settings_do_not_name(monkeypatch):
    outbox_row("bank_a", 40)
    monkeypatch.setattr("coordination.health.server_checks.project_participants", list)

    assert set(problems()) == {(Cause.OUTBOX_STALLED, "bank_a")}


@pytest.mark.parametrize(
    ("using", "grant"),
    [
        ("default", "INSERT ON TABLE concord_counter"),
        ("default", "SELECT ON TABLE concord_rollup"),
        ("default", "USAGE ON SEQUENCE concord_queue_seq"),
        ("bank_a", "EXECUTE ON FUNCTION concord_enter"),
        ("bank_a", "DELETE ON TABLE concord_outbox"),
    ],
)
def test_a_missing_grant_is_named(using, grant):
    roles = "CURRENT_USER, PUBLIC" if "FUNCTION" in grant else "CURRENT_USER"
    with changed(using, f"REVOKE {grant} FROM {roles}", f"GRANT {grant} TO {roles}"):
        (problem,) = problems().values()

    assert problem.key == (Cause.GRANT_MISSING, using)
    assert f"GRANT {grant} TO " in str(problem.fix)
    assert problems() == {}


def test_an_audit_log_that_is_closed_to_changes_lacks_no_grant():
    grant = "UPDATE, DELETE ON concord_audit_entry"
    with changed("default", f"REVOKE {grant} FROM CURRENT_USER", f"GRANT {grant} TO CURRENT_USER"):
        assert problems() == {}


@pytest.mark.parametrize("using", ["default", "bank_a"])
def test_a_database_that_becomes_read_only(monkeypatch, using):
    monkeypatch.setattr("coordination.health.reachability.CONFIRM_S", 0)
    alter = f"ALTER DATABASE {connections[using].settings_dict['NAME']}"
    setting = "default_transaction_read_only"
    assert problems() == {}

    with changed(using, f"{alter} SET {setting} = on", f"{alter} RESET {setting}"):
        (problem,) = problems().values()

    assert (str(problem.title), problem.status) == (f"The database {using} rejects writes", "down")
    assert problems() == {}


@pytest.mark.parametrize("evidence", ["commit", "decorator", "incident", None])
def test_an_unnamed_database_is_down_only_if_blocks_need_it(monkeypatch, evidence):
    monkeypatch.setattr(server_checks, "project_participants", list)
    monkeypatch.setattr(declarations, "decorated", {})
    key = (Cause.DATABASE_UNREACHABLE, "bank_a")
    block = distributed_atomic("default", "bank_a")
    if evidence == "commit":
        with block:
            for using in block.aliases:
                execute(using, "UPDATE ledger SET amount = 1")
        importing.import_all()
    elif evidence == "decorator":
        block(problems)
    elif evidence == "incident":
        params = {"is_for_blocks": True}
        Incident.objects.create(cause=key[0], subject=key[1], params=params, started_at=Now())
    allow = f"ALTER DATABASE {connections['bank_a'].settings_dict['NAME']} ALLOW_CONNECTIONS"

    with changed("default", f"{allow} false", f"{allow} true"):
        server_checks.database_pool("bank_a").drop()
        statuses = {found: problem.status for found, problem in problems().items()}

    assert statuses == ({key: "down"} if evidence else {})
    assert problems() == {}


@pytest.mark.parametrize("is_written", [True, False])
def test_an_incident_remembers_whether_blocks_write_to_the_database(monkeypatch, is_written):
    monkeypatch.setattr("coordination.health.reachability.CONFIRM_S", 0)
    monkeypatch.setattr(server_checks, "project_participants", list)
    monkeypatch.setattr(declarations, "decorated", {})
    params = {
        "error": "the database system is in recovery mode",
        "is_for_blocks": True,
        "is_written_by_blocks": is_written,
    }
    Incident.objects.create(
        cause=Cause.DATABASE_UNREACHABLE, subject="bank_a", params=params, started_at=Now()
    )
    alter = f"ALTER DATABASE {connections['bank_a'].settings_dict['NAME']}"
    setting = "default_transaction_read_only"

    with changed("default", f"{alter} SET {setting} = on", f"{alter} RESET {setting}"):
        server_checks.database_pool("bank_a").drop()
        recorded = [problem.params["is_written_by_blocks"] for problem in problems().values()]
    server_checks.database_pool("bank_a").drop()

    assert recorded == ([True] if is_written else [])


def test_the_session_that_blocks_concord_is_named(monkeypatch):
    monkeypatch.setattr(thresholds, "BLOCKED_MS", 50)
    pool = PostgreSQLPool("bank_a", store="bank_a")
    blocker = psycopg.connect(**connections["bank_a"].get_connection_params())
    with ThreadPoolExecutor() as threads, closing(blocker):
        blocker.execute("LOCK concord_outbox")
        assert problems() == {}

        def while_one_waits():
            threads.submit(pool.rows, "DELETE FROM concord_outbox", (), deadline_ms=60_000)
            return problems()

        (problem,) = until(while_one_waits).values()

        assert problem.key == (Cause.SESSIONS_BLOCKED, "bank_a")
        assert f"pg_terminate_backend({blocker.info.backend_pid})" in str(problem.fix)
    pool.drop()
    assert problems() == {}


def use_store(settings, server):
    settings.COORDINATION = settings.COORDINATION | {
        "STORES": settings.COORDINATION["STORES"]
        | {"other": {"BACKEND": "redis", "LOCATION": server.url}},
        "TRANSACTIONS": settings.COORDINATION["TRANSACTIONS"] | {"MAILBOX": "redis"},
    }


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize(
    "command",
    [
        "ACL SETUSER default -@write",
        "ACL SETUSER default -@scripting",
        "ACL SETUSER default -xadd",
        "ACL SETUSER default resetkeys ~other:*",
        "CONFIG SET min-replicas-to-write 1",
    ],
)
def test_a_redis_that_denies_the_work(settings, own_redis, command):
    use_store(settings, own_redis)
    with own_redis.client() as client:
        client.execute_command(*command.split())

    assert [str(each.title) for each in problems().values()] == ["The store other rejects writes"]


def test_the_redis_of_a_cache_is_probed(settings, own_redis):
    cache = settings.CACHES["default"] | {"LOCATION": own_redis.url}
    settings.CACHES = settings.CACHES | {"pages": cache}
    assert problems() == {}
    own_redis.kill()
    reset_health()

    assert set(problems()) == {(Cause.CACHE_UNREACHABLE, "pages")}


def keys(**secrets):
    return {"KEYS": {k: base64.b64encode(v.encode() * 32).decode() for k, v in secrets.items()}}


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize(
    ("later", "subject"),
    [
        pytest.param({"ENCRYPTION": keys(gone="a", new="b")}, None, id="rotated"),
        pytest.param({"ENCRYPTION": keys(new="b")}, "encryption gone", id="removed"),
        pytest.param({}, "encryption gone", id="turned off"),
        pytest.param({"ENCRYPTION": keys(gone="b")}, "encryption", id="wrong secret"),
    ],
)
def test_values_under_a_missing_key(
    settings, own_redis, capsys, monkeypatch, encrypting_packages, later, subject
):
    monkeypatch.setattr("coordination.health.probes.value_locations.PACKAGES", encrypting_packages)
    monkeypatch.setattr("coordination.health.probes.key_inspection.REQUESTED_RUN_S", 8)
    use_store(settings, own_redis)
    plain = settings.COORDINATION
    settings.COORDINATION = plain | {"ENCRYPTION": keys(gone="a")}
    queue("emails", using="other").publish("secret")
    settings.COORDINATION = plain | later

    doctor.handle({"json": True, "fail_level": "ERROR"})

    report = json.loads(capsys.readouterr().out)
    found = [each for each in report["health"]["problems"] if "in store other" in each["effect"]]
    assert [each["subject"] for each in found] == ([subject] if subject else [])
    assert not subject or "concord.W181" in [each["id"] for each in report["messages"]]


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize(
    ("worker", "sender", "subject"),
    [
        ({"SIGNING": keys(a="a", b="b")}, {"SIGNING": keys(b="b", a="a")}, None),
        ({}, {"SIGNING": keys(a="a")}, "signing a"),
        ({"SIGNING": keys(a="a")}, {"SIGNING": keys(b="b", a="a")}, "signing b"),
        ({"SIGNING": keys(a="a")}, {"SIGNING": keys(a="b")}, "signing a"),
        ({"SIGNING": keys(a="a")}, {}, None),
        ({}, {"ENCRYPTION": keys(a="a")}, "encryption a"),
    ],
)
def test_a_worker_that_lacks_the_key_of_another_process(settings, worker, sender, subject):
    plain = settings.COORDINATION
    settings.COORDINATION = plain | worker
    status = ProcessStatus(kind=ProcessKind.WORKER, host="a", pid=1, up_ms=1)
    ProcessHeartbeat("worker", lambda: status).send()
    settings.COORDINATION = plain | sender

    found = [each.subject for each in problems().values() if "processes" in each.params]

    assert found == ([subject] if subject else [])


def test_a_verdict_is_overdue_only_if_it_has_a_store_to_compare():
    for name, age_s, store, overdue in (
        ("atomicity", 100, "default", ""),
        ("mutual_exclusion", 0, "redis", "nothing was compared"),
        ("counter_history", 100, "removed", "nothing was compared"),
        ("queue_balance", 0, "redis", ""),
    ):
        evidence = {"comparisons": [{"store": store}], "overdue": overdue}
        Verdict.objects.create(
            name=name, state="UNPROVEN", checked_at=ago(age_s), period_s=2, evidence=evidence
        )

    assert set(problems()) == {
        (Cause.VERDICT_OVERDUE, "atomicity"),
        (Cause.VERDICT_OVERDUE, "mutual_exclusion"),
    }


def decide(count, participant, vote, *, age_s, reason=""):
    rows = Transaction.objects.bulk_create(
        Transaction(
            gid=f"bank-{age_s}-{each}",
            name="transfer",
            outcome="committed" if vote == "yes" else "aborted",
            pending=0,
            unfinished=0,
            created_at=ago(age_s),
            deadline_at=ago(-600 if vote else age_s),
            decided_at=ago(age_s),
        )
        for each in range(count)
    )
    Branch.objects.bulk_create(
        Branch(transaction=row, seq=1, participant=participant, vote=vote, reason=reason)
        for row in rows
    )


@pytest.mark.parametrize(("count", "vote"), [(3, None), (10, "no")])
def test_worker_transactions_that_abort_beside_many_inline_commits(count, vote):
    decide(1, "bank.a.deposit", "yes", age_s=40)
    decide(20, "inline.sold_out", "no", age_s=35, reason="sold out")
    decide(count, "bank.a.deposit", vote, age_s=30, reason="KeyError: 1" if vote else "")
    decide(queries.ROWS_MAX, "inline.add", "yes", age_s=2)

    (problem,) = problems().values()
    decide(1, "bank.a.deposit", "yes", age_s=1)

    assert str(problem.title) == "Every transaction with bank.a.deposit aborts"
    assert problem.params["count"] == count
    assert problems() == {}


def test_unused_workers_are_missed_only_while_tasks_wait_for_them(settings):
    settings.COORDINATION = settings.COORDINATION | {"PARTICIPANTS": []}
    with current_app.connection_for_write() as connection:
        for name in ("prepare", "finish", "decide", "call"):
            known().remove(name)
            connection.default_channel.queue_purge(f"bank.{name}")
        assert problems() == {}
        connection.Producer().publish("task", routing_key="bank.call")
        found = problems()
        connection.default_channel.queue_purge("bank.call")

    assert set(found) == {(Cause.CALL_WORKER_MISSING, "")}


def test_a_clean_shutdown_is_a_notice_until_a_restart_is_overdue(monkeypatch):
    status = ProcessStatus(kind=ProcessKind.SWEEP, host="a", pid=1, up_ms=1)
    heartbeat = ProcessHeartbeat("sweep", lambda: status)
    heartbeat.send()
    heartbeat.deregister()

    health = read_health(fresh=True)
    monkeypatch.setattr(thresholds, "RESTART_MS", 0)

    assert (health.status, [each.cause for each in health.notices]) == ("ok", ["sweeper_missing"])
    assert set(problems()) == {(Cause.SWEEPER_MISSING, "")}


def test_a_store_that_cannot_hold_a_mark_is_not_migrated(settings):
    stores = settings.COORDINATION["STORES"] | {"other": {"BACKEND": "database", "USING": "bank_a"}}
    settings.COORDINATION = settings.COORDINATION | {"STORES": stores}

    assert [each.key for each in problems().values()] == [(Cause.NOT_MIGRATED, "bank_a")]


def test_inbox_grants_are_checked_where_an_atomic_handler_needs_them(settings, monkeypatch):
    monkeypatch.setattr(
        server_checks, "project_participants", list
    )  # no participant uses the database
    grant = "INSERT ON concord_inbox, concord_barrier"
    with changed("bank_a", f"REVOKE {grant} FROM CURRENT_USER", f"GRANT {grant} TO CURRENT_USER"):
        assert problems() == {}
        backend = "coordination.django_tasks.QueueBackend"
        settings.TASKS = {"default": {"BACKEND": backend, "OPTIONS": {"ATOMIC": "bank_a"}}}
        reset_health()
        problem = problems()[Cause.GRANT_MISSING, "bank_a"]
    assert problem.params["grants"] == ["INSERT ON TABLE concord_inbox"]
