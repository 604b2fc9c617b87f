"""Worker heartbeats, and how the dashboard shows them."""

import pytest
from celery import current_app

from config.servers import Servers
from coordination.base.celery_api.backlog import backlog
from coordination.runtime.retry import RetryBackoff
from coordination.workers.heartbeats.stores.protocol import RETENTION_S
from coordination.workers.heartbeats.types import LastHeartbeat, ProcessKind
from dashboard.workers import queries
from tests.support.dashboard.users import signed_in, viewer
from tests.support.dashboard.workers import forget_workers, known, tell
from tests.support.databases import ALIASES
from tests.support.locks import continuation_tasks
from tests.support.stack import Stack
from tests.support.transactions import broker
from tests.support.waiting import until

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)

WORKER = (
    "-m",
    "celery",
    "--quiet",
    "--app",
    "config",
    "worker",
    "--without-gossip",
    "--without-mingle",
    "--without-heartbeat",
    "--loglevel",
    "ERROR",
    "--pool",
    "prefork",
    "--include",
    "tests.support.locks.continuation_tasks",
    "--queues",
    "bank.call,celery",
    "--concurrency",
    "1",
    "-n",
    "roster@here",
)


@pytest.fixture(autouse=True)
def no_workers(transactional_db: None, monkeypatch: pytest.MonkeyPatch) -> None:
    forget_workers()
    broker.clear()
    # Reset the backoff, which another test's Redis outage may have started.
    monkeypatch.setattr(queries._Outage, "pause", RetryBackoff())


def last_heartbeat(name: str) -> LastHeartbeat | None:
    return next((each for each in known().read() if each.name == name), None)


def test_worker_reports_its_tasks_and_is_removed_on_shutdown(
    process_environment: dict[str, str], servers: Servers
) -> None:
    stack = Stack(servers, process_environment)
    stack.run("worker", WORKER)
    current_app.send_task("test.until_told", queue="celery")

    def works() -> bool:
        return (found := last_heartbeat("roster@here")) is not None and found.report.busy == 1

    try:
        until(works, "it tells that it runs a task")
        (found,) = known().read()
        assert (found.report.kind, found.report.slots) == (ProcessKind.WORKER, 1)
        assert found.report.queues == ("bank.call", "celery")
        assert [job.task for job in found.report.jobs] == ["test.until_told"]
        assert found.report.pid == stack.pid("worker")
    finally:
        with continuation_tasks.redis() as client:
            client.rpush(continuation_tasks.GO, "go")
        stack.stop()
    assert last_heartbeat("roster@here") is None


def test_page_reports_a_queue_without_a_live_consumer() -> None:
    tell("prepare@a", "bank.prepare", ago_s=60)
    tell("rest@a", "bank.finish", "bank.decide", "bank.call", ago_s=-3_600)  # never turns silent
    current_app.send_task("coordination.branch.prepare", queue="bank.prepare")
    client = signed_in(viewer())
    page = client.get("/workers/")
    assert "bank.prepare; 1 message is waiting." in page.content.decode()
    assert [row.name for row in page.context["workers"].rows] == ["prepare@a", "rest@a"]
    assert 'data-cause="prepare_worker_missing"' in client.get("/").text
    assert backlog(["bank.prepare", "no.such"]) == {"bank.prepare": 1, "no.such": 0}


def test_killed_process_is_removed_after_an_hour() -> None:
    tell("a@a", "bank.call", ago_s=RETENTION_S + 1)
    tell("b@a", "bank.call", ago_s=RETENTION_S - 60)
    assert [each.name for each in known().read()] == ["b@a"]
    assert [each.name for each in known().read()] == ["b@a"]
