"""Starts a process, a Redis and databases for each page, so that pages share no state."""

import json
import os
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

from tests.support.connections.own_redis import OwnRedis
from tests.support.docs.blocks import parse_page
from tests.support.setups.launching import new_database

ROOT = Path(__file__).resolve().parents[3]
TIMEOUT_S = 100


def run_page(path, folder, databases, *, support=None, **addresses):
    """Run a page's code in a new process, and return the `CompletedProcess`."""
    redis = OwnRedis(folder, "--appendonly", "yes")
    job = {
        "page": str(path),
        "support": support and str(support),
        "databases": databases,
        "addresses": {"redis": redis.url.removesuffix("/0"), **addresses},
    }
    inherited = {
        name: value
        for name, value in os.environ.items()
        if not name.startswith(("DJANGO_", "PYTEST_", "CELERY_"))
    }
    try:
        return subprocess.run(
            [sys.executable, "-m", "tests.support.docs.page_runner", json.dumps(job)],
            cwd=folder,
            env=inherited | {"PYTHONPATH": str(ROOT), "REDIS_URL": redis.url},
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=TIMEOUT_S,
            check=False,
        )
    finally:
        redis.kill()


def run_in_copies(template, path, folder, **options):
    """Run a page with a copy of the migrated database `template` for each of its aliases."""
    with ExitStack() as stack:
        databases = {
            alias: stack.enter_context(new_database(os.environ["DATABASE_URL"], template=template))
            for alias in parse_page(path.read_text()).databases
        }
        return run_page(path, folder, databases, **options)
