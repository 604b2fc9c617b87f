"""Runs the commands of `examples/shop` and `examples/warehouse` in private databases."""

import os
import signal
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path
from urllib.parse import urlsplit

from tests.support.process_trees import kill_tree
from tests.support.setups.launching import new_database

ROOT = Path(__file__).resolve().parents[3]
TIMEOUT_S = 120
SECRETS = {"WAREHOUSE_SECRET_KEY": "only-for-tests", "SHOP_SIGNING_KEY": "shop" * 8}


@contextmanager
def new_database_url(template="template1"):
    """Create a PostgreSQL database and yield its URL."""
    server = os.environ["DATABASE_URL"]
    with new_database(server, template) as database:
        yield urlsplit(server)._replace(path=f"/{database['NAME']}").geturl()


class ExampleProject:
    """One example project, which is run from its own folder."""

    def __init__(self, name, **variables):
        inherited = {
            key: value
            for key, value in os.environ.items()
            if not key.startswith(("DJANGO_", "CELERY_", "PYTHONPATH"))
        }
        self._options = {"cwd": ROOT / "examples" / name, "env": inherited | SECRETS | variables}

    def manage(self, *arguments, statuses=(0,)):
        """Run a management command and return its output."""
        done = subprocess.run(
            [sys.executable, "manage.py", *arguments],
            capture_output=True,
            text=True,
            timeout=TIMEOUT_S,
            check=False,
            **self._options,
        )
        assert done.returncode in statuses, done.stdout + done.stderr
        return done.stdout

    @contextmanager
    def running(self, *arguments):
        """Run Python with these arguments during the block, and yield the process."""
        process = subprocess.Popen([sys.executable, *arguments], **self._options)
        try:
            yield process
        finally:
            process.send_signal(signal.SIGTERM)
            try:
                process.wait(TIMEOUT_S)
            except subprocess.TimeoutExpired:
                kill_tree(process.pid)
                process.wait()
                raise
