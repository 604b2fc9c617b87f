"""A partition without a reset is noticed in about 15 seconds."""

import logging
import subprocess
import sys
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from coordination import queue
from tests.support.deadlines import within
from tests.support.partitions.network import Network
from tests.support.queues.consumer_thread import running
from tests.support.stack import COMMANDS
from tests.support.waiting import until

pytestmark = [pytest.mark.alone, pytest.mark.soak]

ROOT = Path(__file__).resolve().parents[3]
LOSSES = ("Connection to broker lost", "dropping stale connection")


@pytest.mark.parametrize("kind", ["redis", "rabbitmq"])
def test_celery_worker_notices(request, process_environment, tmp_path, kind):
    is_redis = kind == "redis"
    url = (
        request.getfixturevalue("own_redis").url
        if is_redis
        else request.getfixturevalue("node").url
    )
    port, log = urlsplit(url).port, tmp_path / "log"
    with Network() as network, log.open("w") as output:
        linked = url.replace(f":{port}/", f":{network.link('worker', 'broker', port)}/")
        worker = subprocess.Popen(
            [sys.executable, *COMMANDS["call"], "--loglevel=INFO"],
            env=process_environment | {"BROKER": kind, "CELERY_BROKER_URL": linked},
            cwd=ROOT,
            stdout=output,
            stderr=output,
        )
        try:
            until(lambda: " ready." in log.read_text(), within_s=90)
            with network.isolated("broker"), within(15, slack_s=3):
                until(lambda: any(each in log.read_text() for each in LOSSES), within_s=60)
        finally:
            worker.terminate()
            worker.wait(60)


def test_rabbitmq_consumer_notices(node, configured, caplog):
    caplog.set_level(logging.INFO, "coordination.connections.rabbitmq")
    with Network() as network:
        configured(node.through(network.link("consumer", "broker", node.port)))
        q, seen = queue("test:silent-broker", using="rabbitmq"), []
        q.publish("before")
        with running(q, seen.append):
            until(lambda: seen)
            with network.isolated("broker"), within(15, slack_s=3):
                until(lambda: "heartbeats missed" in caplog.text, within_s=60)
