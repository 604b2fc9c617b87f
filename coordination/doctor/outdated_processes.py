"""Report running processes of a release before 0.7, which must not run beside this one."""

from collections.abc import Iterator
from typing import Final

from django.core.checks import CheckMessage, Warning  # noqa: A004

from coordination import conf
from coordination.connections.django_db import database
from coordination.doctor import Probe
from coordination.workers.heartbeat_store import get_heartbeat_store
from coordination.workers.types import SILENT_MS

NAME: Final = "releases"
# Without Redis, 0.2 and 0.3 send no heartbeats. Their observers register with the format 0.
_OBSERVERS: Final = """
SELECT epoch FROM concord_cursor WHERE starts_with(name, 'observer:') AND seq = 0
    AND updated_at > now() - %s * interval '1 ms'"""


def probe() -> Probe:
    """Look for outdated processes. The detail is empty if there is nothing to report."""
    messages = check()
    detail = "some processes are too old" if messages else ""
    return Probe(name=NAME, answered=True, detail=detail, messages=tuple(messages))


def check() -> list[CheckMessage]:
    """Return a warning that names the outdated processes, if there are any."""
    names = sorted(set(_running()))
    if not names:
        return []
    warning = Warning(
        f"These processes run a release of Concord before 0.7: {', '.join(names)}. "
        "Beside this release, they can fail, repeat calls or report false losses.",
        hint="Stop every process of that release before you start new ones. That includes web "
        "processes, which are not listed because they send no heartbeats.",
        id="concord.W281",
    )
    return [warning]


def _running() -> Iterator[str]:
    if (store := get_heartbeat_store()) is not None:
        for heartbeat in store.read():
            report = heartbeat.report
            if report.is_outdated and not heartbeat.is_silent:
                yield f"{report.kind} (pid {report.pid} on {report.host})"
    using = conf.current().transactions.using
    if database.is_postgresql(using):
        for (node,) in database.rows(using, _OBSERVERS, (SILENT_MS,)):
            yield f"an observer of the node {node!r}"
