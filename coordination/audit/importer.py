"""Copies interventions from before the audit log into it, marked as imported.

Only actions older than the log's first own entry are copied, because later ones have entries of
their own. `migrate` copies the rows that exist, and the observer those that it projects later.
"""

import logging
from typing import Final

from coordination.audit import repository
from coordination.audit.actions import Action, EntryStatus
from coordination.audit.api import new_entry
from coordination.connections.django_db import database
from coordination.exceptions import CoordinationError
from coordination.kernel.names import split_quoted_name

logger = logging.getLogger("coordination.audit")

_ACTIONS: Final = {
    "lock force_release": Action.FORCE_RELEASE_LOCK,
    "lock request_revoke": Action.REVOKE_LOCK,
    "counter adjusted": Action.ADJUST_COUNTER,
    "counter reset": Action.RESET_COUNTER,
    "counter deleted": Action.DELETE_COUNTER,
    "queue pause": Action.PAUSE_QUEUE,
    "queue resume": Action.RESUME_QUEUE,
    "queue purge": Action.PURGE_QUEUE,
    "queue redrive": Action.REDRIVE_QUEUE,
    "queue move": Action.MOVE_QUEUE,
    "transaction retry": Action.RETRY_TRANSACTION,
    "transaction commit": Action.RESOLVE_TRANSACTION,
    "transaction abort": Action.RESOLVE_TRANSACTION,
    "transaction acknowledge": Action.ACKNOWLEDGE_TRANSACTION,
    "violation acknowledge": Action.ACKNOWLEDGE_VIOLATION,
    "cache invalidated": Action.INVALIDATE_CACHE,
    "cache flushed": Action.FLUSH_CACHE,
    "cache migrated": Action.MIGRATE_CACHE_KEY,
    "cache drained": Action.DRAIN_CACHE_NODE,
}
_KEY_PREFIXES: Final = {"lock": ("store", "kind"), "counter": ("store",), "queue": ("store",)}
"""The words that precede the object's name in an old row's `name`."""
_REQUESTED: Final = {"commit": "committed", "abort": "aborted"}
_HAS_LOG: Final = "SELECT to_regclass('concord_audit_entry') IS NOT NULL"
# A redrive also left a "move" row for its dead-letter queue. Acknowledging a transaction also
# acknowledged its violations. A store's clock may be behind the database's, so an action that has
# its own entry can look older than the first entry.
_PENDING: Final = """
WITH first AS (
    SELECT coalesce(min(at), 'infinity') AS at FROM concord_audit_entry WHERE source = ''
), earlier AS (
    SELECT 'intervention:' || event_id AS source, at, object, action, name, actor, reason
    FROM concord_intervention i
    WHERE NOT (action = 'move' AND EXISTS (
        SELECT FROM concord_intervention r
        WHERE (r.object, r.action, r.actor, r.reason) = (i.object, 'redrive', i.actor, i.reason)
            AND r.at BETWEEN i.at - interval '5 seconds' AND i.at + interval '5 seconds'))
    UNION ALL
    SELECT 'violation:' || id, acknowledged_at, 'violation', 'acknowledge', id::text,
        acknowledged_by, acknowledged_reason
    FROM concord_violation v
    WHERE acknowledged_at IS NOT NULL AND NOT EXISTS (
        SELECT FROM concord_intervention i
        WHERE (i.object, i.name, i.action, i.actor)
            = ('transaction', v.gid, 'acknowledge', v.acknowledged_by))
)
SELECT source, to_jsonb(x.at) #>> '{}', object, action, name, actor, reason
FROM earlier x, first WHERE x.at < first.at
    AND NOT EXISTS (SELECT FROM concord_audit_entry e WHERE e.source = x.source)
    AND NOT EXISTS (
        SELECT FROM concord_audit_entry e
        WHERE (e.source, e.object, e.actor) = ('', x.object, x.actor)
            AND btrim(e.reason) = btrim(x.reason)
            AND e.at BETWEEN x.at AND x.at + interval '1 minute')
ORDER BY x.at, x.source LIMIT %s
"""


def import_earlier_actions(using: str, *, limit: int | None = None) -> None:
    """Copy operator actions that predate the audit log into it.

    Each action is copied once, even if calls run concurrently. If the audit log cannot be written,
    for example because it has no HMAC key, log a warning and leave the remaining actions to the
    next call. Raises the errors of `database.run`.
    """
    if not database.is_postgresql(using):
        return
    if not database.value(using, _HAS_LOG):
        return
    for source, at, *texts in database.rows(using, _PENDING, (limit,)):
        try:
            repository.append(_entry(source, at, *texts))
        except CoordinationError as error:
            logger.warning("Earlier interventions are not in the audit log yet: %s", error)
            return


def _entry(source: str, at: str, *texts: str) -> dict[str, object]:
    kind, action, key, actor, reason = texts
    prefixes = _KEY_PREFIXES.get(kind, ())
    *values, name = key.split(" ", len(prefixes))
    if name.startswith("{"):  # a counter's name is quoted if it has a space
        name, _ = split_quoted_name(name)
    before = dict(zip(prefixes, values, strict=False))
    if action in _REQUESTED:
        before["requested"] = _REQUESTED[action]
    entry = new_entry(
        _ACTIONS.get(f"{kind} {action}", action),
        before=before,
        object=kind,
        name=name,
        actor=actor,
        reason=reason,
        entry_point="",
        address="",
    )
    return entry | {"status": EntryStatus.IMPORTED, "source": source, "at": at}
