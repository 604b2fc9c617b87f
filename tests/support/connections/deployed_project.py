"""Tries each client of the project in `config`, in a process with the given server URLs."""

import json
import os
import subprocess
import sys

import django


def connect(clients, **variables):
    """Return "works" or the error of each of the space-separated clients."""
    done = subprocess.run(
        [sys.executable, "-m", __name__, *clients.split()],
        env=os.environ | {"DJANGO_SETTINGS_MODULE": "config.settings"} | variables,
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


def _outcome(client):
    from django.core.cache import cache
    from django.db import connection

    from config import celery_app
    from coordination import counter
    from coordination.health.probes.broker_check import BrokerConnection
    from coordination.health.probes.store_pings import ping_redis

    def publish():
        with celery_app.connection_for_write() as broker:
            broker.ensure_connection(max_retries=0).SimpleQueue("deployed").put("hello")

    try:
        {
            "database": connection.ensure_connection,
            "store": lambda: counter("deployed").add(1),
            "cache": lambda: cache.set("deployed", 1),
            "broker": publish,
            "results": lambda: celery_app.backend.client.ping(),  # noqa: PLW0108 - lazy
            "redis_probe": lambda: ping_redis("redis"),
            "rabbitmq_probe": BrokerConnection(celery_app).ping,
        }[client]()
    except Exception as error:  # noqa: BLE001 - each client has its own errors
        return str(error)
    return "works"


if __name__ == "__main__":
    from django.conf import settings

    from coordination.connections.redis.sentinel import client as sentinel_client

    sentinel_client.SENTINEL_TIMEOUT_S = 30
    for entry in (settings.COORDINATION["STORES"]["redis"], settings.CACHES["default"]):
        entry["OPTIONS"] = {"CONNECT": 30, "DEADLINE": 30}
    django.setup()
    print(json.dumps({client: _outcome(client) for client in sys.argv[1:]}))
