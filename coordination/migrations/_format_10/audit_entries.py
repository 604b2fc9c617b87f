"""Copies the operators' actions of 0.1.0 into the audit log, marked as imported.

Only actions older than the log's first own entry are copied, because later ones have entries of
their own. The log commits each entry by itself and knows its source, so a repeat skips it.
"""

from typing import Final

from django.apps.registry import Apps
from django.core.management import CommandError
from django.db.backends.base.schema import BaseDatabaseSchemaEditor

from coordination import conf
from coordination.exceptions import CoordinationError
from coordination.kernel.names import split_quoted_name
from coordination.migrations._postgresql import exists
from coordination.security.audit import repository
from coordination.security.audit.actions import Action, EntryStatus
from coordination.security.audit.api import new_entry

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
ORDER BY x.at, x.source
"""


def import_interventions(apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
    """Raise CommandError unless every such action is in the audit log afterwards."""
    tables = ("concord_intervention", "concord_violation", "concord_audit_entry")
    if not exists(schema_editor, *tables):
        return
    if schema_editor.collect_sql:
        schema_editor.execute(f"-- Python copies these rows into the audit log:{_PENDING}", None)
        return
    with schema_editor.connection.cursor() as cursor:
        cursor.execute(_PENDING)
        pending = cursor.fetchall()
    if not pending or schema_editor.connection.alias != conf.current().transactions.using:
        return
    for source, at, *texts in pending:
        try:
            repository.append(_entry(source, at, *texts))
        except (CoordinationError, ValueError) as error:
            raise CommandError(
                f"Concord cannot copy {source} into the audit log, so it has kept the table "
                f"concord_intervention. Run migrate again after the fix. {error}"
            ) from error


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
