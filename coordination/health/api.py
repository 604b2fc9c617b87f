"""The functions that report Concord's health: its overall status and any current problems."""

import threading
from collections.abc import Mapping, Sequence

from coordination import conf, runtime
from coordination.connections.django_db import database
from coordination.connections.django_db.database import UNREACHABLE, StatementError
from coordination.health import queries
from coordination.health.core.blockers import SessionBlocker
from coordination.health.monitor import HealthMonitor
from coordination.health.object_findings import ObjectFinding, object_findings
from coordination.health.probes.background_probe import HUNG_S
from coordination.health.server_checks import DEADLINE_MS
from coordination.health.types import Health, ObserverProgress
from coordination.transactions.core.live_commit import LiveCommit


class _SharedMonitor:
    """Holds this process's single `HealthMonitor`, and creates it on first use."""

    def __init__(self) -> None:
        self._forget()
        runtime.register(reset=self._forget, pause=self.close)
        conf.when_changed(self.close)

    def _forget(self) -> None:
        self._mutex = runtime.mutex()
        self._monitor: HealthMonitor | None = None
        self._closing: list[threading.Thread] = []

    def get(self) -> HealthMonitor:
        runtime.check_fork()
        with self._mutex:
            if self._monitor is None:
                self._monitor = HealthMonitor()
            return self._monitor

    def close(self) -> list[threading.Thread]:
        """Close and discard the monitor, and return the background threads that are still running.

        The result includes the threads of monitors that were closed earlier.
        """
        runtime.check_fork()
        with self._mutex:
            monitor, self._monitor = self._monitor, None
            threads = self._closing + ([] if monitor is None else monitor.close())
            self._closing = [thread for thread in threads if thread.is_alive()]
            return self._closing


_shared = _SharedMonitor()


def read_health(*, fresh: bool = False) -> Health:
    """Return the system's health status and problems. An outage is reported, not raised.

    The result is cached for a second. Background threads check the servers. A call waits at most
    0.1 s for these checks, or 5 s if health has not been read for a while. With `fresh`, the call
    skips the cache and waits until every check has a result.
    """
    return _shared.get().read(fresh=fresh)


def findings_about(scopes: Mapping[str, str]) -> list[ObjectFinding]:
    """Return what health reports about the object with these keys, by `ScopeKind`."""
    return [each for each in object_findings(read_health()) if each.is_about(scopes)]


def unfinished_commits() -> Sequence[LiveCommit]:
    """Return the commits of blocks that `read_health` last found prepared. Does no I/O."""
    return _shared.get().unfinished_commits()


def blocking_sessions() -> Mapping[str, Sequence[SessionBlocker]]:
    """Return the sessions that `read_health` last found blocking, by database. Does no I/O."""
    return _shared.get().blocking_sessions()


def uses_celery_outbox() -> bool:
    """Return whether CELERY_OUTBOX is set, or `read_health` has found its rows. Does no I/O."""
    return bool(conf.current().celery_outbox) or _shared.get().has_celery_rows()


def reset_health() -> None:
    """Discard the cached health and recent problems, and stop the threads that check servers."""
    for thread in _shared.close():
        thread.join(HUNG_S)


def read_observer_progress() -> ObserverProgress:
    """Return how up to date the observer process's monitoring records are, with one small query.

    If the coordinator's database cannot be read, the observer counts as stopped.
    """
    using = conf.current().transactions.using
    try:
        result = database.value(using, queries.OBSERVER, deadline_ms=DEADLINE_MS)
    except (StatementError, *UNREACHABLE):
        return ObserverProgress(is_stopped=True, is_lagging=False, as_of_ms=None, age_ms=None)
    return queries.parse_observer(database.load_json(result))
