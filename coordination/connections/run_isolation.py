"""Detects a project's test run, and isolates it from the project's real data.

| store | during the run |
| --- | --- |
| PostgreSQL, SQLite | `database_bans` rejects real databases, and those that the runner bans |
| Redis, ZooKeeper, RabbitMQ | each client adds the run's prefix; `run_cleanup` deletes the data |
| Celery's broker | Concord's own messages go to a broker in memory |
"""

import atexit
import os
import shutil
import sys
import threading
from functools import cache
from types import FrameType
from typing import Any, Final

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured

from coordination.connections import database_bans, isolation_patches
from coordination.runtime import isolated_run, testmode
from coordination.runtime.isolated_run import OPT_OUT, IsolatedRun

_PYTEST_MODULES: Final = ("_pytest.config", "_pytest.main")
"""A function of one of these runs from pytest's start to its end, also in a worker of xdist."""
_ON: Final = ("", "1", "true", "yes", "on")
_OFF: Final = ("0", "false", "no", "off")

_owner_pid: int | None = None
"""The process that has created the run, and so cleans up after it."""


def detect() -> None:
    """Isolate this process if a test runner runs in it, or has started it.

    Call this before settings become clients. Both runners load the apps, which may use a store,
    before they announce the tests in any way, so this looks for them in the call stack.
    """
    if isolated_run.current is not None:
        return
    if _is_runner_on_stack():
        _start(may_join=False)
    elif IsolatedRun.inherited() is not None:
        _start(may_join=True)


def _is_runner_on_stack() -> bool:
    main = sys._current_frames().get(threading.main_thread().ident or 0)
    return _has_runner(sys._getframe()) or _has_runner(main)


def _has_runner(frame: FrameType | None) -> bool:
    while frame is not None:
        module = frame.f_globals.get("__name__")
        if module in _PYTEST_MODULES and frame.f_code.co_name != "<module>":
            return True
        if module == "django.core.management" and frame.f_locals.get("subcommand") == "test":
            return True
        frame = frame.f_back
    return False


@cache  # a test may change the environment
def _is_opted_out() -> bool:
    value = os.environ.get(OPT_OUT, "")
    if value.strip().lower() not in (*_ON, *_OFF):
        raise ImproperlyConfigured(
            f"The environment variable {OPT_OUT} is {value!r}. Set it to 0 to let the tests use "
            "the configured stores and broker, or unset it."
        )
    return value.strip().lower() in _OFF


def _start(*, may_join: bool) -> None:
    global _owner_pid  # noqa: PLW0603 - the state of the process
    if isolated_run.current is not None or _is_opted_out():
        return
    run = IsolatedRun.inherited() if may_join else None
    if run is None:
        run = IsolatedRun.create()
        _owner_pid = os.getpid()
        if settings.configured:
            run.real_databases.update(map(database_bans.identity, settings.DATABASES.values()))
        run.export()
    if settings.configured:
        testmode.remember_development_databases()  # an app may take a SQLite lock as it loads
    isolation_patches.before_database_access(database_bans.check_django_connection)
    isolation_patches.choose_task_producers(_producer_for)
    isolated_run.current = run


def _producer_for(producer: Any, task_name: str) -> Any:
    if not task_name.startswith("coordination."):
        return producer
    from coordination.connections.celery.broker import in_memory

    return in_memory().Producer(auto_declare=False)


def _start_for_custom_runner() -> None:
    """Cover a script that sets Django up before it calls a runner."""
    detect()
    _start(may_join=True)


# Registered on import, so that it runs after the exit handlers of the stores and of the tests.
@atexit.register
def _clean_up() -> None:
    run = isolated_run.current
    if run is None or _owner_pid != os.getpid():
        return
    run.has_ended = True
    try:
        if servers := run.servers():
            from coordination.connections import run_cleanup

            run_cleanup.delete_data(run, servers)
    finally:
        shutil.rmtree(run.directory, ignore_errors=True)


isolation_patches.on_test_environment(_start_for_custom_runner)
