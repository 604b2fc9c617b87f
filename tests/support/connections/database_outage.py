"""Outages of the test database, for this process only."""

import socket
from contextlib import contextmanager

import pytest
from django.db import connection

from coordination.connections.postgresql import pool


@contextmanager
def database_outage(kind):
    """Make new connections find a server that is "stopped", "frozen" or "read-only"."""
    with socket.socket() as stand_in:
        stand_in.bind(("127.0.0.1", 0))
        changes = {"HOST": "127.0.0.1", "PORT": stand_in.getsockname()[1]}
        if kind == "frozen":
            stand_in.listen(100)
        elif kind == "read-only":
            changes = {"OPTIONS": {"options": "-c default_transaction_read_only=on"}}
        try:
            with pytest.MonkeyPatch.context() as patch:
                for key, value in changes.items():
                    patch.setitem(connection.settings_dict, key, value)
                _disconnect()
                yield
        finally:
            _disconnect()


def _disconnect():
    connection.close()
    pool.drop_all()
