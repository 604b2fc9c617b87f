"""Pytest plugin that starts real servers before Django reads its settings.

Tests in ``unit`` and ``architecture`` folders start none. RabbitMQ and ZooKeeper start when the
first test requests ``rabbitmq_url`` or ``zookeeper_hosts``.

``pytest -n auto`` divides the files between processes. Each has its own servers, so a test may
stop, freeze or kill them. If the environment names a server, all tests run in one process.
"""

import argparse
import os
import shutil
import tempfile
from collections.abc import Generator
from pathlib import Path

import psutil
import pytest

from config.servers import Servers
from config.servers.server_types import VARIABLES
from tests.support.plugins.serverless import is_serverless
from tests.support.quick_logins import hash_password_once

#: More than the cores of a small machine, because tests mostly wait for servers.
_PROCESSES = 3
_WORKER = "PYTEST_XDIST_WORKER"

#: Server data goes here, so that commits do not queue for one disk. It still survives a kill.
_MEMORY = Path("/dev/shm")  # noqa: S108 - private folders are made in it
_ROOM_BYTES = 4 * 2**30

servers = Servers("postgresql", "redis")


@pytest.hookimpl(wrapper=True)
def pytest_load_initial_conftests(
    early_config: pytest.Config,
) -> Generator[None]:
    """Start the servers before pytest-django's hook loads the settings."""
    os.environ.update(
        DEBUG="0", DEMO="1", HTTPS="0", SECRET_KEY="only-for-tests", STATIC_MANIFEST="0"
    )
    # These tests share their stores with subprocesses, and read raw keys.
    os.environ["CONCORD_ISOLATE_TESTS"] = "0"
    os.environ.pop("CONCORD_FAILPOINTS_DIR", None)
    os.environ.pop("DEMO_ATOMIC", None)
    if "TMPDIR" not in os.environ and _has_room(_MEMORY):
        os.environ["TMPDIR"] = tempfile.tempdir = str(_MEMORY)
    if _need_servers(early_config):
        # Subprocesses inherit the servers' URLs.
        os.environ.update(servers.start("postgresql", "redis"))
    try:
        if "postgresql" in servers.pids():
            hash_password_once(os.environ["DATABASE_URL"])
        return (yield)
    except BaseException:
        servers.close()
        raise


def pytest_unconfigure() -> None:
    servers.close()


# Override pytest-xdist's default, which is the number of cores.
@pytest.hookimpl(optionalhook=True, tryfirst=True)
def pytest_xdist_auto_num_workers() -> int:
    """Return the number of processes for ``-n auto``; 0 keeps all tests in this process."""
    shared = any(variable in os.environ for variable in VARIABLES.values())
    return 0 if shared else _PROCESSES


def _has_room(memory: Path) -> bool:
    """Return whether memory has room for a run's data as well as its processes."""
    free = shutil.disk_usage(memory).free if memory.is_dir() else 0
    return min(free, psutil.virtual_memory().available) >= _ROOM_BYTES


def _is_controller(options: argparse.Namespace) -> bool:
    """Return whether this is xdist's controller, which runs no tests itself."""
    if _WORKER in os.environ:
        return False
    wanted = options.numprocesses
    return bool(pytest_xdist_auto_num_workers() if wanted == "auto" else wanted)


def _need_servers(config: pytest.Config) -> bool:
    options = config.known_args_namespace
    if options.help or options.version or options.collectonly or _is_controller(options):
        return False
    chosen = [
        Path(os.path.relpath(name.partition("::")[0], config.rootpath))
        for name in options.file_or_dir
    ]
    return not chosen or not all(map(is_serverless, chosen))
