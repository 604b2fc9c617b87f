"""A worker on SQLite may replace a process of its pool while its own thread writes."""

import sqlite3
import threading
from contextlib import closing

import pytest
from django.db import connections, transaction

from coordination.celery_outbox.worker.recorder import DatabaseRecorder
from tests.support.databases import ALIASES
from tests.support.runtime.forked_child import fork, succeeded
from tests.support.waiting import DEADLINE_S, pass_time


@pytest.mark.django_db(transaction=True, databases=ALIASES)
def test_forked_child_inherits_no_lock_on_the_database(sqlite_queues):
    is_writing = threading.Event()

    def write_slowly():
        with transaction.atomic(using=sqlite_queues):
            connections[sqlite_queues].cursor().execute("CREATE TABLE of_parent (id)")
            is_writing.set()
            pass_time(0.3)

    def write_in_child():
        path = connections.settings[sqlite_queues]["NAME"]
        with closing(sqlite3.connect(path, timeout=5, autocommit=True)) as database:
            database.execute("CREATE TABLE of_child (id)")
        return True

    recorder = DatabaseRecorder(sqlite_queues, renew=lambda _: None, on_change=lambda: None)
    try:
        recorder.change_soon(write_slowly)
        assert is_writing.wait(DEADLINE_S)
        assert succeeded(fork(write_in_child))
    finally:
        recorder.stop()
