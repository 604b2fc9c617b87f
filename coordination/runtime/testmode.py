"""Tells whether a project's tests run, also if they have opted out of `isolated_run`."""

import atexit
import os
import secrets
import shutil
import sys
import tempfile
from pathlib import Path

from django.conf import settings

from coordination.runtime import isolated_run

development_names: dict[str, str] = {}
"""The NAME of each database at start-up, before a test runner switches to the test databases."""

# Chosen at import, so that forked children find their parent's directory.
_run_id = secrets.token_hex(8)
_main_pid = os.getpid()
_was_active = False
_parents_directory: Path | None = None


def remember_development_databases() -> None:
    """Record each database's NAME before a test runner switches to the test databases.

    Call this when the app is ready, and when a test run starts earlier than that.
    """
    for alias, database in settings.DATABASES.items():
        development_names.setdefault(alias, str(database.get("NAME", "")))


def active() -> bool:
    """Return whether Django's test runner or pytest-django runs, or has run, in this process."""
    global _was_active  # noqa: PLW0603
    # It stays true after the teardown: a lock that a test never released is still being renewed.
    if not _was_active and (utils := sys.modules.get("django.test.utils")) is not None:
        _was_active = hasattr(getattr(utils, "_TestState", None), "saved_data")
    return _was_active or isolated_run.current is not None


def join(directory: Path) -> None:
    """Make this new interpreter part of the test run that has this `private_directory`."""
    from django.test.utils import setup_test_environment

    global _parents_directory  # noqa: PLW0603
    _parents_directory = directory
    setup_test_environment(debug=False)


def private_directory() -> Path:
    """Return a temporary directory for this test process and its children."""
    if _parents_directory is not None:
        return _parents_directory
    if (run := isolated_run.current) is not None:
        directory = run.directory / run.prefix()
        directory.mkdir(exist_ok=True)
        return directory
    # The workers of `test --parallel` are forked too, but each has its own databases.
    worker = getattr(sys.modules.get("django.test.runner"), "_worker_id", 0)
    root = _root()
    root.mkdir(mode=0o700, exist_ok=True)
    directory = root / str(worker)
    directory.mkdir(exist_ok=True)
    return directory


def _root() -> Path:
    return Path(tempfile.gettempdir(), f"concord-test-{_run_id}")


@atexit.register
def _remove_private_directories() -> None:
    if os.getpid() == _main_pid and "django.test.utils" in sys.modules:
        shutil.rmtree(_root(), ignore_errors=True)
