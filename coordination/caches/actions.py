"""The actions on caches that the admin and the dashboard offer."""

from operator import attrgetter

from django.utils.text import format_lazy
from django.utils.translation import gettext_lazy as _
from django.utils.translation import ngettext_lazy

from coordination.base.admin.operator_actions import (
    ActionAttempt,
    ActionMessage,
    AdminAction,
    operator_action,
)
from coordination.caches import operations
from coordination.caches.observe.records import CacheRecord
from coordination.security.audit.actions import Action
from coordination.translatable import Text, join_sentences

_alias = attrgetter("name")


@operator_action(
    Action.INVALIDATE_CACHE,
    _alias,
    AdminAction("invalidate", _("Invalidate a key or a key prefix"), _("Invalidate")),
)
def invalidate(attempt: ActionAttempt, alias: str) -> ActionMessage:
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
        return ActionMessage(format_lazy(text, count=count))
    if not n:
        return ActionMessage(_("Redis had no such value. Any local copies were removed."))
    text = ngettext_lazy(
        "{count} value removed from every tier.", "{count} values removed from every tier.", n
    )
    return ActionMessage(format_lazy(text, count=count))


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
def flush(attempt: ActionAttempt, alias: str) -> ActionMessage:
    """Write the cache's pending changes to the database."""
    flushed = operations.flush(alias, **attempt.audit)
    sentences: list[Text] = []
    if flushed.rejected:
        text = ngettext_lazy(
            "{count} write is not in the database, because the database has rejected it.",
            "{count} writes are not in the database, because the database has rejected them.",
            flushed.rejected,
        )
        sentences.append(format_lazy(text, count=f"{flushed.rejected:,}"))
    if flushed.lost:
        text = ngettext_lazy(
            "Redis has lost {count} earlier write.",
            "Redis has lost {count} earlier writes.",
            flushed.lost,
        )
        sentences.append(format_lazy(text, count=f"{flushed.lost:,}"))
    if not flushed.is_finished:
        text = _(
            "The flush did not finish in time. Running `concord flush` processes will continue it."
        )
    elif sentences:
        text = _("All other earlier writes are in the database.")
    else:
        text = _("All earlier writes are in the database.")
    return ActionMessage(join_sentences(*sentences, text))


def _has_nodes(row: CacheRecord) -> bool:
    return row.policy == "write-migrate"


@operator_action(
    Action.MIGRATE_CACHE_KEY,
    _alias,
    AdminAction("migrate", _("Migrate a key to another node"), _("Migrate"), applies=_has_nodes),
    preview=lambda attempt: operations.nodes(attempt.name),
)
def migrate(attempt: ActionAttempt, alias: str) -> ActionMessage:
    """Transfer the ownership of a key to another node."""
    key, node = attempt.form.get("key", ""), attempt.form.get("to", "")
    if operations.migrate(alias, key, to=node, **attempt.audit):
        text = _("Node {node} now owns {key}.")
        return ActionMessage(format_lazy(text, node=node, key=key))
    text = _("Key {key} has no cached value, so nothing was migrated.")
    return ActionMessage(format_lazy(text, key=key))


@operator_action(
    Action.DRAIN_CACHE_NODE,
    _alias,
    AdminAction("drain", _("Drain a node"), _("Drain"), applies=_has_nodes),
    preview=lambda attempt: operations.nodes(attempt.name),
)
def drain(attempt: ActionAttempt, alias: str) -> ActionMessage:
    """Make a node release all keys that it owns, and take no new ones."""
    node = attempt.form.get("node", "")
    operations.drain(alias, node, **attempt.audit)
    text = _("Node {node} no longer owns any keys.")
    return ActionMessage(format_lazy(text, node=node))
