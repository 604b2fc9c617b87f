"""The actions on caches that the admin and the dashboard offer."""

from operator import attrgetter

from django.contrib import messages
from django.utils.translation import gettext_lazy as _
from django.utils.translation import ngettext_lazy

from coordination.admin_base.operator_actions import (
    ActionAttempt,
    ActionResult,
    AdminAction,
    operator_action,
)
from coordination.audit.actions import Action
from coordination.caches import operations
from coordination.caches.observe.records import CacheRecord

_alias = attrgetter("name")


@operator_action(
    Action.INVALIDATE_CACHE,
    _alias,
    AdminAction("invalidate", _("Invalidate a key or a key prefix"), _("Invalidate")),
)
def invalidate(attempt: ActionAttempt, alias: str) -> ActionResult:
    """Remove one key, or all keys with a prefix, from Redis and from every process."""
    key, all_below = attempt.form.get("key", ""), attempt.form.get("all_below") == "1"
    result = operations.invalidate(alias, key, all_below=all_below, **attempt.audit)
    n, count = result.values, f"{result.values:,}"
    if not result.is_complete:
        text = ngettext_lazy(
            "{count} value removed so far. Invalidate the prefix again to remove the rest.",
            "{count} values removed so far. Invalidate the prefix again to remove the rest.",
            n,
        )
        admin = _("Values removed so far: {count}. Invalidate the prefix again to remove the rest.")
        return ActionResult(attempt.text(text, admin=admin, count=count), level=messages.WARNING)
    if not n:
        return ActionResult(_("Redis had no such value. Any local copies were removed."))
    text = ngettext_lazy(
        "{count} value removed from every tier.", "{count} values removed from every tier.", n
    )
    return ActionResult(attempt.text(text, count=count))


@operator_action(
    Action.FLUSH_CACHE,
    _alias,
    AdminAction(
        "flush",
        _("Flush to the database"),
        _("Flush"),
        applies=lambda row: row.policy == "write-back",
    ),
)
def flush(attempt: ActionAttempt, alias: str) -> ActionResult:
    """Write the cache's pending changes to the database."""
    if operations.flush(alias, **attempt.audit):
        text = _("All pending writes were flushed to the database.")
        return ActionResult(attempt.text(text, admin=_("All earlier writes are in the database.")))
    text = _("The flush is taking too long to wait for. The flushers will complete it.")
    admin = _(
        "The flush did not finish in time. Running `concord flush` processes will continue it."
    )
    return ActionResult(attempt.text(text, admin=admin), level=messages.WARNING)


def _has_nodes(row: CacheRecord) -> bool:
    return row.policy == "write-migrate"


@operator_action(
    Action.MIGRATE_CACHE_KEY,
    _alias,
    AdminAction("migrate", _("Migrate a key to another node"), _("Migrate"), applies=_has_nodes),
    preview=lambda attempt: operations.nodes(attempt.name),
)
def migrate(attempt: ActionAttempt, alias: str) -> ActionResult:
    """Transfer the ownership of a key to another node."""
    key, node = attempt.form.get("key", ""), attempt.form.get("to", "")
    if operations.migrate(alias, key, to=node, **attempt.audit):
        text, admin = _("{node} now owns {key}."), _("Node {node} now owns {key}.")
        return ActionResult(attempt.text(text, admin=admin, node=node, key=key))
    text = _("The key {key} has no value, so nothing was migrated.")
    admin = _("Key {key} has no cached value, so nothing was migrated.")
    return ActionResult(attempt.text(text, admin=admin, key=key), level=messages.WARNING)


@operator_action(
    Action.DRAIN_CACHE_NODE,
    _alias,
    AdminAction("drain", _("Drain a node"), _("Drain"), applies=_has_nodes),
    preview=lambda attempt: operations.nodes(attempt.name),
)
def drain(attempt: ActionAttempt, alias: str) -> ActionResult:
    """Make a node release all keys that it owns, and take no new ones."""
    node = attempt.form.get("node", "")
    operations.drain(alias, node, **attempt.audit)
    text, admin = _("{node} no longer owns any keys."), _("Node {node} no longer owns any keys.")
    return ActionResult(attempt.text(text, admin=admin, node=node))
