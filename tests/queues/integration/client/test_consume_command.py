"""``manage.py concord consume``, which consumes a queue until it is stopped."""

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from django.conf import settings as django_settings
from pytest_django import Settings

from coordination import queue
from tests.support.connections.own_redis import OwnRedis
from tests.support.management.concord_command import ROOT, manage
from tests.support.queues.consumption import balanced
from tests.support.queues.handlers import LOG
from tests.support.waiting import until


@pytest.fixture(autouse=True)
def _own(own_redis: OwnRedis, settings: Settings) -> None:
    stores = {"redis": {"BACKEND": "redis", "LOCATION": own_redis.url.replace("/0", "/1")}}
    settings.COORDINATION = django_settings.COORDINATION | {"STORES": stores}


@contextmanager
def consumer(own: OwnRedis, log: Path, *arguments: str) -> Iterator[subprocess.Popen[str]]:
    process = subprocess.Popen(
        [sys.executable, "manage.py", "concord", "consume", "a", *arguments],
        cwd=ROOT,
        env=dict(os.environ) | {"REDIS_URL": own.url, LOG: str(log)},
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )
    try:
        yield process
    finally:
        process.kill()
        process.communicate()


def test_sigterm_finishes_running_handlers(own_redis: OwnRedis, tmp_path: Path) -> None:
    q, log = queue("a"), tmp_path / "log"
    log.touch()
    q.publish_many(range(8))
    handler = "tests.support.queues.handlers.slow"
    with consumer(own_redis, log, "--handler", handler, "--concurrency", "2") as process:
        until(lambda: "begun" in log.read_text())
        process.send_signal(signal.SIGTERM)
        output, errors = process.communicate(timeout=20)
        assert process.returncode == 0, errors
        assert "consuming 'a' on 'redis', concurrency 2" in output
    lines = log.read_text().split("\n")
    begun = {line.split()[1] for line in lines if line.startswith("begun")}
    done = {line.split()[1] for line in lines if line.startswith("done")}
    assert begun == done
    assert len(begun) < 8
    stats = q.stats()
    assert (stats.in_flight, stats.ready) == (0, 8 - len(done))
    balanced(q)


def test_invalid_arguments_fail_at_startup() -> None:
    for arguments, word in (
        (["a", "--handler", "no.such.thing"], "no.such.thing"),
        (["a", "--handler", "coordination.queues.core.types.RESULT_TTL_MS"], "not callable"),
        (["a ", "--handler", "builtins.print"], "space"),
        (["a", "--handler", "builtins.print", "--concurrency", "0"], "from 1 to 1000"),
    ):
        result = manage("concord", "consume", *arguments)
        assert result.returncode != 0
        assert word in result.stderr, result.stderr


def test_unreachable_database_exits_with_status_2() -> None:
    """Status 1 would mean that `verify` found a violation."""
    result = manage("concord", "verify", DATABASE_URL="postgres://x:y@127.0.0.1:1/concord")
    assert result.returncode == 2
    assert result.stderr.startswith("CommandError: cannot connect to database 'default'")


def test_closed_stdout_exits_quietly_with_status_2() -> None:
    reads, writes = os.pipe()
    os.close(reads)
    command = [sys.executable, "manage.py", "concord", "simulate", "--schedules", "1"]
    with os.fdopen(writes, "w") as closed:
        ran = subprocess.run(command, cwd=ROOT, stdout=closed, stderr=subprocess.PIPE, check=False)
    assert (ran.returncode, ran.stderr) == (2, b"")
