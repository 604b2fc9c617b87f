"""Starts a transfer in a new process, kills that process in its commit, and reads the balances.

Nothing here repairs the commit. Concord does, in `concord run` or in another transfer that waits.
"""

import json
import os
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory

from django.conf import settings
from django.db import DatabaseError, InterfaceError, connections
from django.utils.translation import gettext_lazy as _

from coordination import failpoints
from coordination.translatable import Text
from examples.bank.crash.transfer import read_checking, unfinished_gid
from examples.bank.models import Account
from examples.bank.money import in_units
from examples.bank.seed_data import VISITOR_ACCOUNTS

FAILPOINTS = {"between": "branch.finish.before", "before": "branch.prepare.after"}
"""Where the process can die: between the commits of the two databases, or before the first."""
WAIT_S = 60
POLL_S = 0.01
"""Short, because another transfer finishes a stalled commit after a tenth of a second."""

_NO_ACCOUNTS = _("The accounts are not open yet. Try again in a few seconds.")
_NO_COMMIT = _("The transfer did not reach its commit. See the demo's terminal.")
_TOO_FAST = _("Concord recovered the transfer before this page could read its state. Try again.")
_NO_RECOVERY = _("The killed transfer is still unfinished. Check that concord run is running.")


class DrillError(Exception):
    """The drill cannot go on. Its argument is the message for the visitor."""


@dataclass(frozen=True, slots=True)
class Balances:
    """The checking balances of the visitor's accounts, in cents."""

    bank_a: int
    bank_b: int

    @property
    def total(self) -> int:
        return self.bank_a + self.bank_b

    def amounts(self) -> list[str]:
        """Return both balances and their sum, formatted."""
        return [in_units(cents) for cents in (self.bank_a, self.bank_b, self.total)]


@dataclass(slots=True, kw_only=True)
class Drill:
    """One killed transfer. `run()` fills in the fields while other threads display them."""

    failpoint: str
    at_start: Balances | None = None
    pid: int | None = None
    gid: str | None = None
    at_kill: Balances | None = None
    recovery_s: float | None = None
    at_end: Balances | None = None
    error: Text = ""
    is_over: bool = False

    def run(self) -> None:
        """Kill a transfer and wait for its recovery. A failure is stored in `error`."""
        try:
            self._kill_and_watch()
        except Account.DoesNotExist:
            self.error = _NO_ACCOUNTS
        except DrillError as error:
            self.error = error.args[0]
        except (DatabaseError, InterfaceError, OSError) as error:
            self.error = str(error)
        finally:
            connections.close_all()
            self.is_over = True

    def _kill_and_watch(self) -> None:
        _wait_for_recovery()  # of an earlier drill that gave up
        self.at_start = _read_balances()
        with _paused_transfer(self.failpoint) as process:
            process.kill()
            killed_at = time.monotonic()
            balances = _read_balances()
            self.gid = unfinished_gid()
        if self.gid is None:  # The balances may be those after the recovery.
            raise DrillError(_TOO_FAST)
        self.pid = process.pid
        self.at_kill = balances
        _wait_for_recovery()
        self.recovery_s = time.monotonic() - killed_at
        self.at_end = _read_balances()


@contextmanager
def _paused_transfer(failpoint: str) -> Iterator[subprocess.Popen[bytes]]:
    """Yield a transfer's process that is paused at `failpoint`. It does not outlive the block."""
    with TemporaryDirectory() as folder:
        pause = {"action": "pause", "ms": WAIT_S * 1000}
        Path(folder, f"{failpoint}.arm").write_text(json.dumps(pause))
        fired = Path(folder, f"{failpoint}.fired")
        process = subprocess.Popen(
            [sys.executable, "manage.py", "visitor_transfer"],
            cwd=settings.BASE_DIR,
            env=os.environ | {"FAILPOINTS": "1", failpoints.ENVIRONMENT: folder},
        )
        try:
            _wait_until(lambda: fired.exists() or process.poll() is not None, _NO_COMMIT)
            if not fired.exists():
                raise DrillError(_NO_COMMIT)
            yield process
        finally:
            process.kill()
            process.wait()


def _read_balances() -> Balances:
    # Outside `atomic()`, a read does not wait for a commit that is under way.
    return Balances(*map(read_checking, VISITOR_ACCOUNTS))


def _wait_for_recovery() -> None:
    _wait_until(lambda: unfinished_gid() is None, _NO_RECOVERY)


def _wait_until(condition: Callable[[], bool], message: Text) -> None:
    give_up_at = time.monotonic() + WAIT_S
    while not condition():
        if time.monotonic() >= give_up_at:
            raise DrillError(message)
        time.sleep(POLL_S)
