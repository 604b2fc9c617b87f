"""Starts each worker when a context first needs it, and keeps it for the following tests."""

import json
import os
import secrets
from contextlib import ExitStack
from urllib.parse import urlsplit

from django.db import connections

from tests.support.environment import database_urls
from tests.support.examples.bank_worker import QUEUES, running
from tests.support.queues import agents
from tests.support.stack import WORKER
from tests.support.transactions import broker
from tests.support.waiting import until


class Workers:
    """The worker processes of one module. They have the settings of the last `configure()`."""

    def __init__(self, folder):
        self.folder = folder
        self._configuration = None
        self._forked = {}
        self._celery = None
        broker.clear()

    def configure(self, coordination, *, port):
        """Stop the workers unless they have these keys of COORDINATION, and this pooler's port."""
        if self._configuration != (coordination, port):
            self.stop()
            self._configuration = (coordination, port)

    def forked(self, key, serve):
        """Fork a process that runs `serve(queue_name)`, once for each key. Return that name."""
        if key not in self._forked:
            name = secrets.token_hex(6)
            connections.close_all()
            self._forked[key] = (name, agents.start(self.folder / name, lambda _: serve(name)))
        return self._forked[key][0]

    def celery(self):
        """Start a Celery worker for all of the project's queues, unless it is running.

        This waits until the worker is ready, so that its start uses up no lease or deadline.
        """
        if self._celery is None:
            broker.clear()
            self._celery = ExitStack()
            log_file = self.folder / "celery.log"
            ready_file = self.folder / f"celery-{secrets.token_hex(6)}.ready"
            log = self._celery.enter_context(log_file.open("a"))
            environment = self._environment() | {"TEST_READY_FILE": str(ready_file)}
            command = (*WORKER, "--queues", QUEUES, "--concurrency", "2")
            worker = self._celery.enter_context(running(environment, *command, output=log))
            until(lambda: ready_file.exists() or worker.poll() is not None)
            assert worker.poll() is None, log_file.read_text()

    def stop(self):
        while self._forked:
            _, (_, agent) = self._forked.popitem()
            agent.kill()
        if self._celery is not None:
            self._celery.close()
            self._celery = None

    def _environment(self):
        coordination, port = self._configuration
        environment = os.environ | database_urls()
        environment["DJANGO_SETTINGS_MODULE"] = "tests.support.contexts.worker_settings"
        environment["TEST_COORDINATION"] = json.dumps(coordination)
        if port is not None:
            environment |= {name: _with_port(url, port) for name, url in database_urls().items()}
            environment["PREPARE_THRESHOLD"] = "0"
        return environment


def _with_port(url, port):
    parts = urlsplit(url)
    return parts._replace(netloc=f"{parts.netloc.rpartition(':')[0]}:{port}").geturl()
