"""Finds the messages for Concord's Celery tasks that workers have rejected."""

from collections.abc import Iterator
from typing import Final

from coordination import conf
from coordination.base import portable_sql
from coordination.connections.database_errors import DATABASE_ERRORS, ErrorKind, classify
from coordination.connections.django_db.introspection import writable_aliases
from coordination.health.causes import Cause
from coordination.health.findings import RawProblem
from coordination.health.probes.inspections import Inspection
from coordination.health.rules.rejection_problems import Rejection, rejected_calls
from coordination.runtime import clock

# A node that shares the database also sees the rejections of its own messages.
_READ: Final = """/* concord health */
SELECT task, node, reason, rejected_ms FROM concord_rejected_call
WHERE node = %(node)s OR sender = %(node)s"""


class RejectionInspection(Inspection):
    """Reads the last rejection of each task."""

    causes = frozenset({Cause.CALLS_REJECTED})
    every_s = 30.0
    follows_servers = True
    rechecks_findings = False

    def _find(self) -> Iterator[RawProblem]:
        return rejected_calls(_read_rejections(), now_ms=clock.time_ms())


def _read_rejections() -> list[Rejection]:
    using = conf.current().transactions.using
    if using not in writable_aliases() or not portable_sql.is_supported(using):
        return []
    try:
        rows = portable_sql.PortableSql(using).rows(_READ)
    except DATABASE_ERRORS as error:
        if classify(error) is ErrorKind.MISSING_SCHEMA:
            return []
        raise
    return [Rejection(task, node, reason, int(at_ms)) for task, node, reason, at_ms in rows]
