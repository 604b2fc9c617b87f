"""Fixtures for a Redis primary with a replica, monitored by Sentinel."""

import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
import redis

from config.servers import binaries
from config.servers.ports import free_port
from tests.support.connections.own_redis import OwnRedis
from tests.support.waiting import until

SENTINEL_CONFIG = """
port {port}
bind 127.0.0.1
sentinel monitor orders 127.0.0.1 {primary} 1
sentinel down-after-milliseconds orders 300
sentinel failover-timeout orders 2000
"""


@pytest.fixture
def replica(own_redis: OwnRedis, tmp_path: Path) -> Iterator[OwnRedis]:
    folder = tmp_path / "replica"
    folder.mkdir()
    with own_redis.client() as client:
        client.config_set("repl-diskless-sync-delay", 0)
        server = OwnRedis(folder, "--replicaof", "127.0.0.1", str(own_redis.port))
        try:
            client.set("there", 1)
            assert client.wait(1, 10_000) == 1
            yield server
        finally:
            server.kill()


@pytest.fixture
def location(own_redis: OwnRedis, replica: OwnRedis, tmp_path: Path) -> Iterator[str]:
    """Yield a URL with two Sentinels, the first of which is down."""
    port, dead = free_port(), free_port()
    settings = tmp_path / "sentinel.conf"
    settings.write_text(SENTINEL_CONFIG.format(port=port, primary=own_redis.port))
    command = [str(binaries.redis()), str(settings), "--sentinel"]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as process:
        try:
            with redis.Redis(port=port) as client:
                until(lambda: client.sentinel_slaves("orders"), retry_on=redis.RedisError)
            yield f"redis+sentinel://127.0.0.1:{dead},127.0.0.1:{port}/orders/0"
        finally:
            process.kill()
