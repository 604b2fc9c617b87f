"""After a confirmed outage, a task that may repeat waits. Any other holds back its function."""

import asyncio
import socket
from contextlib import nullcontext
from pathlib import Path

import pytest
from django.contrib.auth.models import Group
from django.db import OperationalError, connections, transaction

from config.servers.ports import free_port
from coordination import HandlerTimeout, counter, distributed_atomic
from coordination.django_tasks.framework import task
from coordination.django_tasks.tables import TaskRow
from coordination.queues.client import exactly_once, outage_probe
from coordination.queues.core import outage_rules
from tests.support.connections.losing_proxy import LosingProxy
from tests.support.databases import ALIASES
from tests.support.django_tasks import task_bodies
from tests.support.django_tasks.task_queues import attempt_next, finished, summary
from tests.support.queues.effects import Effects
from tests.support.waiting import until

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)
BANK = "bank_a"
bank = Effects(BANK)
bodies = []


@pytest.fixture(autouse=True)
def fresh_probes(monkeypatch):
    monkeypatch.setattr(outage_probe, "_failed_probes", {})


@pytest.fixture
def proxy(monkeypatch, _django_db_helper):
    """Lead the bank's connections through a proxy, and give the bank a table."""
    # A slow statement would start a healer, whose reply the proxy could lose instead of the task's.
    monkeypatch.setattr("coordination.connections.django_db.slow_waits.SLOW_S", 60)
    bank.execute("CREATE TABLE handler_effects (name text)")
    options = connections[BANK].settings_dict
    connections[BANK].close()
    with LosingProxy(int(options["PORT"])) as between, monkeypatch.context() as patch:
        between.server_port = int(options["PORT"])
        patch.setitem(options, "PORT", between.port)
        yield between
        connections[BANK].close()
    bank.execute("DROP TABLE handler_effects")


@task
def call_body():
    return bodies.pop()()


@pytest.fixture
def run(database, name):
    """Deliver a task once, in this thread, and return its result."""

    def deliver(body, *, max_attempts=2, **options):
        database.queue(name).redeclare(max_attempts=max_attempts)
        bodies[:] = [body]
        result = call_body.using(queue_name=name).enqueue()
        attempt_next(database, name, **options)
        result.refresh()
        return result

    return deliver


def crash_at_next_reply(proxy):
    proxy.lose()
    proxy.lead_to(free_port())


@task
def report(path):
    task_bodies.noted.call(path, "called")
    bank.execute("SELECT 1")
    connections[BANK].close()


@task
async def areport(path):
    async with asyncio.TaskGroup() as group:
        group.create_task(asyncio.to_thread(report.func, path))


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("pool", ["threads", "processes"])
def test_outage_of_one_database_stops_no_other_task(
    database, name, proxy, worker, tmp_path, monkeypatch, pool
):
    # At this delay, the waiting tasks would always be due, and their priority is higher.
    monkeypatch.setattr(outage_rules, "POSTPONE_MS", 5)
    database.queue(name).redeclare(max_attempts=2)
    log = str(tmp_path / "calls")
    waiting = [
        kind.using(queue_name=name, priority=50).enqueue(log) for kind in [report, areport] * 20
    ]
    ordinary = task_bodies.add.using(queue_name=name).enqueue(1)
    proxy.lead_to(free_port())
    worker(database, pool=pool, concurrency=2)

    assert summary(finished(ordinary)) == ["SUCCESSFUL", 1]
    until(lambda: TaskRow.objects.filter(call__free_runs__0__outage=BANK).count() == len(waiting))
    proxy.lead_to(proxy.server_port)
    assert [summary(finished(result)) for result in waiting] == [["SUCCESSFUL", 1]] * 40
    assert len(Path(log).read_text().split()) == 2 * len(waiting)
    assert len(TaskRow.objects.get(pk=waiting[0].id).free_runs) == 1


@task
def wrapping(path):
    try:
        report.call(path)
    except OperationalError:
        raise LookupError from None


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize(
    ("kind", "pool", "options"),
    [
        (report, "threads", {}),
        (areport, "processes", {}),
        (wrapping, "threads", {}),
        (report, "threads", {"max_attempts": 1}),
    ],
    ids=["default", "child", "wrapped", "single"],
)
def test_outage_fails_only_the_tasks_that_meet_it(
    database, name, proxy, worker, tmp_path, kind, pool, options
):
    q = database.queue(name)
    q.redeclare(visibility=30, **options)
    log = str(tmp_path / "calls")
    backlog = [kind.using(queue_name=name).enqueue(log) for _ in range(20)]
    ordinary = task_bodies.add.using(queue_name=name).enqueue(1)
    proxy.lead_to(free_port())
    worker(database, pool=pool, concurrency=2)

    assert summary(finished(ordinary)) == ["SUCCESSFUL", 1]
    until(lambda: q.stats().totals.delivered > 1.5 * len(backlog) or not q.stats().held)
    proxy.lead_to(proxy.server_port)
    statuses = [finished(result).status for result in backlog]
    assert statuses.count("FAILED") in (1, 2)
    assert [result.attempts for result in backlog] == [1] * len(backlog)
    assert len(Path(log).read_text().split()) == len(backlog)


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("pool", ["threads", "processes"])
def test_silent_database_times_out_only_one_task(
    database, name, proxy, worker, tmp_path, monkeypatch, pool
):
    monkeypatch.setattr(outage_probe, "PROBE_S", 2)
    q = database.queue(name)
    log = str(tmp_path / "calls")
    backlog = [report.using(queue_name=name).enqueue(log) for _ in range(3)]
    with socket.create_server(("127.0.0.1", 0)) as silent:
        proxy.lead_to(silent.getsockname()[1])
        worker(database, pool=pool, concurrency=1, timeout=1)
        until(lambda: q.stats().totals.delivered > len(backlog) or not q.stats().held)
    assert summary(backlog[0]) == ["FAILED", 1, HandlerTimeout]
    assert Path(log).read_text().split() == ["called"]


@pytest.mark.parametrize(
    ("options", "attempts"),
    [
        ({"retry_on": (ConnectionError,)}, 1),
        ({"retry_on": (OperationalError,)}, 0),
        ({"retry_on": (), "atomic": "default"}, 0),
        ({"max_attempts": 1}, 1),
        ({"max_attempts": 1, "atomic": "default"}, 1),
    ],
)
def test_outage_repeats_only_a_task_that_may_repeat(run, proxy, options, attempts):
    proxy.lead_to(free_port())
    result = run(bank.counts, **options)
    assert (result.is_finished, result.attempts) == (bool(attempts), attempts)


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize(("commits", "status"), [(True, "SUCCESSFUL"), (False, "FAILED")])
def test_single_attempt_in_doubt_waits_for_its_outcome(
    database, name, run, proxy, monkeypatch, commits, status
):
    def transfer():
        bank.add("transfer")
        if commits:
            crash_at_next_reply(proxy)
        else:
            ((pid,),) = bank.execute("SELECT pg_backend_pid()")
            Effects("default").execute("SELECT pg_terminate_backend(%s, 30000)", pid)
            proxy.lead_to(free_port())

    monkeypatch.setattr(exactly_once, "COMMIT_WAIT_S", 0)
    result = run(transfer, max_attempts=1, atomic=BANK)
    assert not result.is_finished
    proxy.lead_to(proxy.server_port)
    bodies[:] = [transfer]
    attempt_next(database, name, atomic=BANK)
    assert (summary(result)[:2], bodies) == ([status, 1], [transfer])


@pytest.mark.parametrize("atomic", [None, "default"])
def test_task_does_not_wait_for_a_database_that_it_never_used(run, proxy, settings, caplog, atomic):
    def lose_connection():
        with transaction.atomic():
            Effects("default").execute("SELECT pg_terminate_backend(pg_backend_pid())")

    settings.COORDINATION = settings.COORDINATION | {"ATOMIC_DATABASES": ["default", BANK]}
    proxy.lead_to(free_port())

    assert summary(run(lose_connection, atomic=atomic)) == ["READY", 1, OperationalError]
    assert "call to database 'default' failed" in caplog.text


BLOCKS = {
    "atomic": lambda: transaction.atomic(using=BANK),
    "distributed": lambda: distributed_atomic("default", BANK),
    "autocommit": nullcontext,
}


@pytest.mark.parametrize("block", BLOCKS)
@pytest.mark.parametrize("checks_again", [False, True])
def test_unknown_outcome_uses_an_attempt_even_in_an_outage(run, proxy, block, checks_again):
    def transfer():
        try:
            with BLOCKS[block]():
                bank.add("transfer")
                crash_at_next_reply(proxy)
                if block == "autocommit":
                    bank.add("fee")
        finally:
            if checks_again:
                bank.counts()

    result = run(transfer)
    proxy.lead_to(proxy.server_port)
    assert (result.status, result.attempts, bank.counts()["transfer"]) == ("READY", 1, 1)


@pytest.mark.parametrize("block", BLOCKS)
def test_outage_that_commits_nothing_uses_no_attempt(run, proxy, block, caplog):
    def transfer():
        with BLOCKS[block]():
            bank.counts()
            crash_at_next_reply(proxy)
            if block != "autocommit":
                bank.add("transfer")
            bank.counts()

    assert summary(run(transfer)) == ["READY", 0]
    assert f"outage of database {BANK!r}" in caplog.text


@pytest.mark.parametrize(("writes_both", "attempts"), [(False, 1), (True, 0)])
def test_outage_at_the_end_of_a_block(run, proxy, writes_both, attempts):
    """A reader's failure follows the commit. A second writer's failure prevents it."""

    def crash_after_commit(commit=connections["default"]._commit):
        commit()
        crash_at_next_reply(proxy)

    def transfer():
        with pytest.MonkeyPatch.context() as patch, distributed_atomic("default", BANK):
            Group.objects.create(name="paid")
            if writes_both:
                bank.add("transfer")
                crash_at_next_reply(proxy)
            else:
                bank.counts()
                patch.setattr(connections["default"], "_commit", crash_after_commit)

    assert run(transfer).attempts == attempts
    assert Group.objects.filter(name="paid").exists() != writes_both


@pytest.mark.parametrize(("is_down", "status"), [(False, "SUCCESSFUL"), (True, "READY")])
def test_atomic_task_asks_its_inbox_after_a_lost_reply(run, proxy, is_down, status):
    def transfer():
        bank.add("transfer")
        proxy.lose()
        if is_down:
            proxy.lead_to(free_port())
        return 7

    result = run(transfer, atomic=BANK)
    proxy.lead_to(proxy.server_port)
    assert (result.status, bank.counts()) == (status, {"transfer": 1})
    assert is_down or result.return_value == 7


def test_atomic_task_that_idles_for_too_long_uses_an_attempt(run, proxy):
    def charge():
        ((pid,),) = bank.execute("SELECT pg_backend_pid()")
        bank.execute("SET LOCAL idle_in_transaction_session_timeout = 1")
        until(
            lambda: (
                not Effects("default").execute("SELECT 1 FROM pg_stat_activity WHERE pid = %s", pid)
            )
        )

    assert summary(run(charge, atomic=BANK))[:2] == ["READY", 1]


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize(("is_back", "attempts"), [(False, 0), (True, 1)])
def test_another_store_is_probed_too(run, own_redis, settings, is_back, attempts):
    stores = settings.COORDINATION["STORES"] | {
        "own": {"BACKEND": "redis", "LOCATION": own_redis.url}
    }
    settings.COORDINATION = settings.COORDINATION | {"STORES": stores}
    own_redis.kill()

    def count():
        try:
            counter("views", using="own").add(1)
        finally:
            if is_back:
                own_redis.start()

    assert run(count).attempts == attempts
