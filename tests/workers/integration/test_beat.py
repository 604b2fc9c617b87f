"""Several Celery beats that share one schedule."""

import subprocess
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from pytest_django import Settings

from coordination import counter, lock
from coordination.connections.django_db import guard_scopes
from coordination.workers import beat
from coordination.workers.beat import SharedScheduler
from tests.support.connections.own_redis import OwnRedis, as_only_store, unresponsive
from tests.support.examples.bank_worker import running
from tests.support.locks.guarded_rows import lose, rows, write
from tests.support.transactions import broker
from tests.support.waiting import pass_time, until
from tests.support.workers.beats import NAME, QUEUE, beating

Begin = Callable[[float], SharedScheduler]
BEAT = ("-m", "celery", "--quiet", "--app", "tests.support.workers.beats", "beat", "--pidfile=")


@pytest.fixture
def store(own_redis: OwnRedis, settings: Settings) -> Iterator[OwnRedis]:
    broker.clear()
    yield as_only_store(own_redis, settings)
    broker.clear()


@pytest.fixture
def begin(store: OwnRedis) -> Iterator[Begin]:
    """Create a scheduler in this process."""
    begun: list[SharedScheduler] = []

    def begin(every_s: float) -> SharedScheduler:
        begun.append(SharedScheduler(beating(every_s=every_s)))
        return begun[-1]

    yield begin
    for each in begun:
        each.connection.release()
        each.app.close()


def sent() -> int:
    return len(broker.messages(QUEUE))


def tick_for(scheduler: SharedScheduler, seconds: float) -> None:
    end = time.monotonic() + seconds
    while (left := end - time.monotonic()) > 0:
        pass_time(min(left, max(0.0, scheduler.tick())))


def test_only_one_of_several_beats_sends_each_run(begin: Begin) -> None:
    beats = [begin(0.2) for _ in range(4)]
    began = time.monotonic()
    with ThreadPoolExecutor(4) as threads:
        list(
            threads.map(lambda each: until(lambda: each.tick() is not None and sent() >= 6), beats)
        )
    assert sent() <= (time.monotonic() - began) / 0.2


def test_a_run_that_came_due_while_no_beat_was_alive_is_sent_by_the_next(begin: Begin) -> None:
    begin(0.2).tick()  # it records the task and exits
    pass_time(0.2)
    later = begin(0.2)
    assert sent() == 0
    later.tick()
    assert sent() == 1


def test_a_run_whose_sender_died_is_sent_by_another(begin: Begin) -> None:
    scheduler = begin(0.1)
    scheduler.tick()
    dead = lock(beat.shared_name(NAME), ttl=0.5, renew=False).acquire(wait=0)
    assert dead is not None
    pass_time(0.1)
    scheduler.tick()
    assert sent() == 1


def test_nothing_is_sent_during_a_store_outage_and_then_once(begin: Begin, store: OwnRedis) -> None:
    scheduler = begin(0.1)
    scheduler.tick()
    with unresponsive(store):
        tick_for(scheduler, 0.5)
    assert sent() == 0
    until(lambda: scheduler.tick() is not None and sent() == 1, "it is sent")


def test_another_beat_continues_when_one_is_killed(process_environment: dict[str, str]) -> None:
    broker.clear()
    with (
        running(process_environment, *BEAT, output=subprocess.DEVNULL) as one,
        running(process_environment, *BEAT, output=subprocess.DEVNULL) as other,
    ):
        until(lambda: sent() > 0, "they send")
        one.kill()
        before = sent()
        until(lambda: sent() >= before + 3, "the other sends")
        other.terminate()
        assert other.wait(20) == 0
    broker.clear()


def test_database_schedulers_send_each_run_once(
    process_environment: dict[str, str], tmp_path: Path
) -> None:
    broker.clear()
    project = ("-m", "tests.support.workers.beat_project", str(tmp_path), "3.5")
    with running(process_environment, *project) as process:
        output, _ = process.communicate(timeout=60)
        assert process.returncode == 0, output
    assert output.count("error clears: no such table") == output.count("no such table") == 1
    tasks = [each.task for each in broker.messages(QUEUE)]
    assert tasks.count("once") == 1
    assert 2 <= tasks.count("often") <= 4
    assert 1 <= tasks.count("ahead") <= 4
    assert tasks.count("unwritten") == 0
    broker.clear()


def ran(*, ago_s: float) -> None:
    """Set the last run of the test task."""
    counter(beat.shared_name(NAME)).set(round((time.time() - ago_s) * 1000))


def test_projects_that_share_a_store_track_their_runs_separately(
    begin: Begin, settings: Settings
) -> None:
    for node in ("one", "two"):
        settings.COORDINATION = {**settings.COORDINATION, "NODE": node}
        ran(ago_s=7200)
    for node in ("one", "two"):
        settings.COORDINATION = {**settings.COORDINATION, "NODE": node}
        tick_for(begin(3600), 0.1)
    assert sent() == 2


@pytest.mark.django_db(transaction=True)
def test_sent_run_is_saved_in_the_database_although_the_lock_is_lost(begin, monkeypatch):
    ran(ago_s=7200)
    scheduler = begin(3600)

    def lose_and_save(_entry):
        (grant,) = guard_scopes.current()[-1].grants
        lose(grant)
        write()

    monkeypatch.setattr(scheduler, "_save_last_run", lose_and_save)
    scheduler.tick()

    assert (sent(), rows()) == (1, ["row"])


def test_a_task_may_have_any_name(store: OwnRedis) -> None:
    app = beating(every_s=0.1, name="Überweisung {*} " + 200 * "x")
    scheduler = SharedScheduler(app)
    tick_for(scheduler, 0.3)
    app.close()
    assert sent() >= 1


def test_due_run_is_sent_if_the_store_was_down_at_startup(begin: Begin, store: OwnRedis) -> None:
    ran(ago_s=7200)
    scheduler = begin(3600)
    with unresponsive(store):
        scheduler.tick()
    until(lambda: scheduler.tick() is not None and sent(), "it is sent")
    tick_for(scheduler, 0.5)
    assert sent() == 1


def test_last_run_in_the_future_does_not_block_a_task(begin: Begin) -> None:
    ran(ago_s=-86_400)
    tick_for(begin(0.2), 0.5)
    assert sent() >= 1


def test_run_due_during_a_broker_outage_is_sent_after_recovery(
    begin: Begin, tmp_path: Path
) -> None:
    (folder := tmp_path / "broker").mkdir()
    away = OwnRedis(folder)
    ran(ago_s=7200)
    scheduler = begin(3600)
    scheduler.app.conf.broker_url = away.url
    away.kill()
    scheduler.tick()
    away.start()
    scheduler.tick()
    assert away.client().llen(QUEUE) == 1
    away.kill()


def test_run_stays_due_until_the_broker_confirms_it(begin: Begin, tmp_path: Path) -> None:
    (folder := tmp_path / "broker").mkdir()
    full = OwnRedis(folder, "--maxmemory", "1")
    ran(ago_s=7200)
    scheduler = begin(3600)
    scheduler.app.conf.broker_url = full.url
    try:
        scheduler.tick()
        with full.client() as client:
            client.config_set("maxmemory", 0)
            scheduler.tick()
            assert client.llen(QUEUE) == 1
    finally:
        full.kill()


def test_old_results_are_deleted_as_by_celerys_own_scheduler(tmp_path: Path) -> None:
    app = beating()
    app.conf.result_backend = tmp_path.as_uri()
    assert {NAME, "celery.backend_cleanup"} == SharedScheduler(app).schedule.keys()
    app.close()
