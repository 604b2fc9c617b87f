"""Schedules and deadlines are right when daylight saving changes, with and without USE_TZ."""

import json
import os
import subprocess
import sys
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
import time_machine
from celery.schedules import crontab
from django.db.models.functions import Now

from coordination.connections.celery.compat import SCHEDULES_BY_WALL_CLOCK
from coordination.locks.continuations import scheduler
from coordination.locks.continuations.tables import Continuation
from coordination.queues.bulk import runner
from coordination.queues.bulk.tables import QueueSweep
from coordination.workers.beat import SharedScheduler
from tests.support.connections.own_redis import as_only_store
from tests.support.databases import ALIASES
from tests.support.setups.launching import new_database
from tests.support.transactions import broker
from tests.support.workers.beats import NAME, QUEUE, beating

ROOT = Path(__file__).resolve().parents[3]
NEW_YORK = "America/New_York"
CLOCKS_GO_BACK = datetime(2025, 11, 2, 6, tzinfo=UTC).timestamp()


def test_beat_restarted_in_the_repeated_hour_sends_a_daily_task_once(own_redis, settings):
    as_only_store(own_redis, settings, deadline_s=20)
    broker.clear()
    app = beating()
    app.conf.timezone = NEW_YORK
    app.conf.beat_schedule[NAME]["schedule"] = crontab(hour=1, minute=30, app=app)

    for minutes in (-45, -29, 10):
        with time_machine.travel(CLOCKS_GO_BACK + minutes * 60, tick=False):
            beat = SharedScheduler(app)
            for _ in range(5):
                beat.tick()
            beat.connection.release()
    app.close()

    assert len(broker.messages(QUEUE)) == 1
    broker.clear()


@pytest.mark.cases(ci=1)
@pytest.mark.skipif(SCHEDULES_BY_WALL_CLOCK, reason="needs Celery 5.7, as check W270 says")
@pytest.mark.parametrize(("use_tz", "sqlite"), [(True, True), (False, True), (False, False)])
def test_database_beats_keep_their_interval_over_the_repeated_hour(
    own_redis, tmp_path, use_tz, sqlite
):
    own_redis.enable_aof()
    file = {"ENGINE": "django.db.backends.sqlite3", "NAME": str(tmp_path / "db")}
    store = {"BACKEND": "redis", "LOCATION": own_redis.url, "OPTIONS": {"DEADLINE": 20}}
    environment = {key: it for key, it in os.environ.items() if key != "DJANGO_SETTINGS_MODULE"}
    with new_database(os.environ["DATABASE_URL"]) as postgresql:
        settings = {
            "USE_TZ": use_tz,
            "DATABASES": {"default": file if sqlite else postgresql},
            "COORDINATION": {"NODE": "beats", "STORES": {"redis": store}, "DEFAULT": "redis"},
        }
        process = subprocess.run(
            [
                sys.executable,
                "-m",
                "tests.support.workers.clock_change_project",
                json.dumps(settings),
            ],
            cwd=ROOT,
            env=environment | {"TZ": NEW_YORK},
            capture_output=True,
            text=True,
            check=False,
        )

    assert process.returncode == 0, process.stderr
    assert json.loads(process.stdout) == [45, 90, 135, 180], process.stderr


@pytest.mark.django_db(databases=ALIASES)
@pytest.mark.parametrize("use_tz", [True, False])
def test_wait_of_a_continuation_ignores_the_clock_of_the_host(settings, use_tz):
    settings.USE_TZ, settings.TIME_ZONE = use_tz, NEW_YORK
    deadline_at = Now() + timedelta(hours=1)
    row = Continuation.objects.create(
        id="a", ttl_ms=1, metadata={}, signature={}, deadline_at=deadline_at
    )

    with time_machine.travel(CLOCKS_GO_BACK - 10, tick=False):
        assert 3000 < scheduler._seconds_left(row) <= 3600


@pytest.mark.django_db(transaction=True, databases=ALIASES)
def test_only_the_databases_clock_declares_a_sweep_step_lost(settings):
    settings.USE_TZ, settings.TIME_ZONE = False, NEW_YORK
    QueueSweep.objects.create(op="a", state="running", at_most=1, stepping=True)

    with time_machine.travel(datetime.now(UTC) + timedelta(hours=1)):
        runner.advance_all()
    assert QueueSweep.objects.get().state == "running"
    QueueSweep.objects.update(stepped_at=Now() - runner.ABANDONED_AFTER)
    runner.advance_all()
    assert QueueSweep.objects.get().state == "stopped"
