"""Restarts a command whenever Django's autoreloader finds that the project's code has changed.

`run_with_reloader` does not fit: it runs the command outside the main thread, exits without
finishing the running jobs, and survives a syntax error in a model only for `runserver`. Here, the
first process only watches, so no edit can break it.
"""

import os
import signal
import subprocess
import sys
import time
from argparse import ArgumentParser
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

from django.apps import apps
from django.core.management.base import CommandError
from django.utils.autoreload import StatReloader, ensure_echo_on

from coordination.runtime import clock
from coordination.runtime.children.guards import ChildGuard
from coordination.runtime.shutdown import SIGNALS
from coordination.workers.supervisor.container_init import own_launcher

_WATCHED: Final = "CONCORD_RELOADER_CHILD"
POLL_S: Final = 0.1
RESTART_S: Final = 30.0
"""How long a command may delay a restart, unless its options give running jobs longer."""
EXIT_S: Final = 5.0
"""How long a command gets to exit after it has ended its running jobs itself."""


def add_reload_argument(parser: ArgumentParser) -> None:
    """Add `--reload` to a subcommand."""
    parser.add_argument(
        "--reload",
        action="store_true",
        help="Restart when a Python file of the project changes, as `runserver` does. For "
        "development only.",
    )


def is_watched() -> bool:
    """Return whether a watcher has started this process."""
    return _WATCHED in os.environ


def restart_limit_s(options: Mapping[str, Any]) -> float:
    """Return how long after SIGTERM a restart kills the command that has these options."""
    own_limit_s: float = options.get("drain_timeout") or options.get("interrupt_after") or 0
    return max(RESTART_S, own_limit_s + EXIT_S)


class CodeWatcher:
    """Runs this process's command line in a child, and replaces the child after each change."""

    def __init__(self, *, restart_s: float) -> None:
        launcher = own_launcher()
        if launcher is None:
            raise CommandError(
                "--reload starts the command line again, so call_command() cannot use it. Run "
                "manage.py concord instead."
            )
        self._command = [*launcher, *sys.argv[1:]]
        self._restart_s = restart_s
        self._reloader = StatReloader()
        self._times = self._read_times()
        self._stops = 0
        """The number of stop signals received. A second one kills the child."""

    def run(self) -> int:
        """Watch until a stop signal arrives, and return the last child's exit status."""
        for number in SIGNALS:
            if number is not signal.SIGHUP or signal.getsignal(number) is signal.SIG_DFL:
                signal.signal(number, self._count_stop)
        _log("Watching for file changes.")
        while True:
            with _guarded_child(self._command) as child:
                has_changed = self._wait_for_change(child)
                self._stop(child, is_restart=has_changed)
            ensure_echo_on()  # pdb may have turned it off
            if not (has_changed or self._stops):
                _log(f"The command exited with status {child.returncode}. Waiting for a change.")
                self._wait_for_change(None)
            if self._stops:
                return max(0, child.returncode)

    def _count_stop(self, *_: object) -> None:
        self._stops += 1

    def _wait_for_change(self, child: subprocess.Popen[bytes] | None) -> bool:
        """Return True after a change, and False after a stop signal or the exit of `child`."""
        while not self._stops and (child is None or child.poll() is None):
            time.sleep(self._reloader.SLEEP_TIME)
            times = self._read_times()
            changes = times.items() ^ self._times.items()
            self._times = times
            if changes and not self._stops:
                _log(f"{min(changes)[0]} changed, reloading.")
                return True
        return False

    def _stop(self, child: subprocess.Popen[bytes], *, is_restart: bool) -> None:
        kill_at = clock.monotonic() + self._restart_s
        child.terminate()
        while child.poll() is None:
            if self._stops > 1 or (is_restart and clock.monotonic() > kill_at):
                child.kill()
            time.sleep(POLL_S)

    def _read_times(self) -> dict[Path, float]:
        # Workers import a task's module only to run it, so the loaded modules are not enough.
        self._reloader.watch_dir(Path.cwd(), "*.py")
        for folder in _project_packages():
            self._reloader.watch_dir(folder, "**/*.py")
        return dict(self._reloader.snapshot_files())


def _project_packages() -> Iterator[Path]:
    for marker in Path.cwd().glob("*/__init__.py"):
        yield marker.parent
    for app in apps.get_app_configs():
        folder = Path(app.path)
        is_installed = not {"site-packages", "dist-packages"}.isdisjoint(folder.parts)
        if not is_installed and app.name != "coordination":
            yield folder


@contextmanager
def _guarded_child(command: Sequence[str]) -> Iterator[subprocess.Popen[bytes]]:
    """Start the command, with a guard that stops it if this process is killed.

    In a session of its own, the child gets Ctrl-C only from this process, and can still use pdb.
    """
    environment = {**os.environ, _WATCHED: "1"}
    child = subprocess.Popen(command, env=environment, start_new_session=True)  # noqa: S603
    guard = ChildGuard(child.pid, signal.SIGTERM)
    yield child
    guard.dismiss()


def _log(text: str) -> None:
    sys.stdout.write(f"{text}\n")
    sys.stdout.flush()
