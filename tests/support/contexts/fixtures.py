"""The fixture `contexts`. A module imports it together with `context_servers`."""

import asyncio
import secrets
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from functools import cached_property, partial

import pytest
from asgiref.sync import sync_to_async
from django.db import connections

from coordination.connections.postgresql import listener, pool
from tests.support.connections.pgbouncer import pgbouncer
from tests.support.contexts.catalog import CONTEXTS
from tests.support.contexts.programs import CALLER, outcome_of
from tests.support.contexts.steps import IN_WORKER
from tests.support.contexts.workers import Workers
from tests.support.databases import ALIASES
from tests.support.threads import disconnected

TASKS = {
    "default": {
        "BACKEND": "coordination.django_tasks.QueueBackend",
        "QUEUES": [],
        # Queues in the database would be deleted after each test, under their workers.
        "OPTIONS": {"USING": "redis", "MAX_ATTEMPTS": 1},
    }
}


class ContextServers:
    """What the tests of one module share. Each part starts when it is first used."""

    def __init__(self, folder, cleanup):
        self._folder = folder
        self._cleanup = cleanup
        self.workers = Workers(folder)

    @cached_property
    def pooler_port(self):
        server = connections["default"].settings_dict
        return self._cleanup.enter_context(pgbouncer(server, self._folder, pool_size=40))


class Site:
    """A project that runs programs. Tasks and messages get one attempt."""

    def __init__(self, servers, settings, cleanup):
        self._servers = servers
        self._settings = settings
        self._cleanup = cleanup
        self._coordination = {
            "PARTICIPANTS": [[f"{IN_WORKER}.*", settings.COORDINATION["NODE"]]],
            "CONTINUATIONS": ["test.*"],
        }
        self._port = None
        self.workers = servers.workers
        self.resource = f"test:{secrets.token_hex(6)}"
        """The name of the election, and of the lock of `run_locked`."""
        self.lease_options = {"using": "database"}
        """Their options."""
        settings.ROOT_URLCONF = "tests.support.contexts.web"
        settings.TASKS = TASKS
        self.configure()

    @cached_property
    def loop(self):
        """An event loop that lasts until the end of the test."""
        loop = self._cleanup.enter_context(closing(asyncio.new_event_loop()))
        disconnect = sync_to_async(connections.close_all)
        self._cleanup.callback(lambda: loop.run_until_complete(disconnect()))
        return loop

    def configure(self, *, pooled=False, **coordination):
        """Set keys of COORDINATION, and with `pooled`, route every database through PgBouncer.

        This also applies to workers, which restart if they had other settings. Keep the cases
        with the same settings together.
        """
        self._coordination = self._coordination | coordination
        self._settings.COORDINATION = self._settings.COORDINATION | self._coordination
        if pooled:
            self._connect_through_pooler()

    def run(self, name, program, *, meanwhile=None):
        """Run the program in a context until its transaction has ended, and return the `Outcome`.

        Another thread of this process calls `meanwhile(has_ended)`, with an event that is set then.
        """
        context = CONTEXTS[name]
        if context.start_worker is not None:  # first, because a fork must not copy a busy thread
            self.workers.configure(self._coordination, port=self._port)
            context.start_worker(self)
        has_ended = threading.Event()
        with ThreadPoolExecutor(1) as thread:
            other = meanwhile and thread.submit(disconnected, partial(meanwhile, has_ended))
            try:
                context.run(program, self)
            except Exception as error:
                if [str(error)] != [note and note[1] for note in program.notes(CALLER)]:
                    raise  # not the program's own exception
            finally:
                has_ended.set()
        if other:
            other.result()
        return outcome_of(program)

    def _connect_through_pooler(self):
        self._port = self._servers.pooler_port
        _disconnect()
        patch = self._cleanup.enter_context(pytest.MonkeyPatch.context())
        self._cleanup.callback(_disconnect)
        for alias in ALIASES:
            patch.setitem(connections.settings[alias], "PORT", self._port)
            patch.setitem(connections.settings[alias]["OPTIONS"], "prepare_threshold", None)


def _disconnect():
    listener.stop_all()
    pool.drop_all()
    connections.close_all()


@pytest.fixture(scope="module")
def context_servers(django_db_setup, tmp_path_factory):
    with ExitStack() as cleanup:
        servers = ContextServers(tmp_path_factory.mktemp("contexts"), cleanup)
        yield servers
        servers.workers.stop()


@pytest.fixture
def contexts(context_servers, transactional_db, settings):
    """Return a `Site`. The test needs `django_db(transaction=True, databases="__all__")`."""
    with ExitStack() as cleanup:
        yield Site(context_servers, settings, cleanup)
