"""Starts private servers and creates the tables that a benchmark needs."""

import os
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from bench.acceptors import acceptors
from config.servers import ServerError, Servers
from config.servers.server_types import SERVER_TYPES

_PROFILE = {
    "DEBUG": "0",
    "DEMO": "1",
    "DEMO_ATOMIC": "0",
    "DJANGO_SETTINGS_MODULE": "bench.settings",
    "HTTPS": "0",
    "LOG_JSON": "0",
    "LOG_LEVEL": "ERROR",
    "SECRET_KEY": "only-for-the-bench",
    "STATIC_MANIFEST": "0",
}


@contextmanager
def bench_servers(broker: str, *, optional: Sequence[str] = ()) -> Iterator[Servers]:
    """Start the servers, set up Django and create the tables, for the duration of the block.

    Servers in `optional` are skipped if they are not installed.
    """
    os.environ.update(_PROFILE, BROKER=broker)
    names = ["postgresql", "redis", *(["rabbitmq"] if broker == "rabbitmq" else [])]
    with Servers(*names) as servers, TemporaryDirectory(prefix="bench-") as folder:
        for name in optional:
            _start_if_installed(servers, name)
        os.environ.update(servers.environment, BENCH_FOLDER=folder)
        with acceptors(Path(folder)):
            _migrate()
            yield servers


def migrate_sqlite() -> None:
    """Create Concord's tables in the SQLite store."""
    from django.core.management import call_command

    call_command("migrate", "coordination", database="bench_sqlite", verbosity=0)


def _start_if_installed(servers: Servers, name: str) -> None:
    if name not in SERVER_TYPES:
        return
    try:
        servers.start(name)
    except ServerError as error:
        sys.stderr.write(f"continuing without {name}: {error}\n")


def _migrate() -> None:
    import django
    from django.core.management import call_command

    from bench import floor_tables, rows

    django.setup()
    for alias in rows.DATABASES:
        call_command("migrate", database=alias, verbosity=0, interactive=False)
    rows.create()
    floor_tables.create()


def start_workers(servers: Servers, **environment: str) -> None:
    """Start workers as `make up` does, with separate processes for preparing and finishing."""
    for name, queues in (("prepare", "bank.prepare"), ("finish", "bank.finish,bank.decide")):
        start_worker(servers, name, queues, processes=2, **environment)


def start_worker(
    servers: Servers, name: str, queues: str, *, processes: int = 2, **environment: str
) -> None:
    """Start a Celery worker, with additional environment variables."""
    servers.run(
        f"worker-{name}",
        [
            sys.executable,
            "-m",
            "celery",
            "--quiet",
            "--app",
            "config",
            "worker",
            "--queues",
            queues,
            "--concurrency",
            str(processes),
            "--hostname",
            f"{name}@%h",
            "--loglevel",
            "ERROR",
            "--without-gossip",
            "--without-mingle",
            "--without-heartbeat",
        ],
        # Under root, Celery would print a long warning.
        os.environ | {"PYTHONWARNINGS": "ignore"} | environment,
    )
