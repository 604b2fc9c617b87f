"""Stops a block's process in the middle of its commit."""

import os
import signal
from contextlib import contextmanager

from django.db import connections

from coordination.transactions.block import decided_commit
from coordination.transactions.execution import completion
from tests.support.transactions.crashes.grid_runner import _come_to
from tests.support.transactions.ledger import execute

UNDECIDED = "branch.prepare.after"
DECIDED = "branch.finish.before"


def at_step(monkeypatch, step, call):
    """Make this process's commits call `call` at a failpoint."""
    for module in (decided_commit, completion):
        monkeypatch.setattr(module, "hit", lambda name: name == step and call())


def kill_at(step, work, folder):
    _come_to(step, signal.SIGKILL, work, folder)


@contextmanager
def paused_at(step, work, folder, *, succeeds=True):
    """Freeze a child that runs `work`, and afterwards assert how it ends."""
    pid = _come_to(step, signal.SIGSTOP, work, folder)
    try:
        yield
    finally:
        os.kill(pid, signal.SIGCONT)
        _, status = os.waitpid(pid, 0)
    assert (status == 0) == succeeds


def set_time_limit(settings, seconds, **more):
    options = settings.COORDINATION["TRANSACTIONS"] | {"DEADLINE": seconds} | more
    settings.COORDINATION = settings.COORDINATION | {"TRANSACTIONS": options}


@contextmanager
def no_new_connections(using, *, through):
    """Refuse connections to a database as a full server does. The open ones stay."""
    alter = f'ALTER DATABASE "{connections[using].settings_dict["NAME"]}" CONNECTION LIMIT'
    execute(through, f"{alter} 0")
    try:
        yield
    finally:
        execute(through, f"{alter} -1")
