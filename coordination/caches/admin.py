"""Django admin pages for caches.

The rows cannot be edited. Admin actions, such as invalidate and flush, change a cache by calling
the `operations` module.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from django.contrib import admin, messages
from django.http import HttpRequest
from django.utils.text import format_lazy
from django.utils.translation import gettext_lazy as _
from django.utils.translation import ngettext_lazy

from coordination.admin_base.actors import username
from coordination.admin_base.columns import AdminColumns
from coordination.admin_base.model_admins import ActionResult, InterventionAdmin, confirmed_action
from coordination.audit.actions import Action
from coordination.caches import operations
from coordination.caches.observe.records import CacheRecord
from coordination.exceptions import CoordinationError

NODE_FIELD_PREFIX = "node:"
"""Prefix of the form field in which the operator picks a process (node) of a cache.

The cache's alias follows the prefix.
"""

CACHE = AdminColumns(
    {
        "key": _("alias"),
        "name": _("name"),
        "policy": _("policy"),
        "address": _("Redis"),
        "max_staleness_ms": _("staleness bound (ms)"),
        "hits": _("local hits"),
        "fetched": _("reads from Redis"),
        "absent": _("misses"),
        "above": _("reads over the bound"),
        "gaps": _("missed notifications"),
        "gap_at": _("last missed notification"),
        "heard_at": _("last report"),
        "seen_at": _("sampled at"),
        "processes": _("processes"),
        "journal": _("write-back journal"),
        "found": _("violations found"),
        "disputed": _("violation"),
    }
)


@dataclass(frozen=True, slots=True, kw_only=True)
class CacheConfirmationRow:
    """One cache on the confirmation page of an admin action.

    `field` names the form field in which the operator picks one of the cache's processes (nodes).
    """

    record: CacheRecord
    field: str

    def nodes(self) -> Sequence[str]:
        """Return the live processes (nodes) that can own this cache's keys, for the form.

        Return an empty sequence if they cannot be listed.
        """
        try:
            return operations.nodes(self.record.key)
        except CoordinationError:
            return ()


def _invalidate(request: HttpRequest, record: CacheRecord, reason: str) -> ActionResult:
    result = operations.invalidate(
        record.key,
        request.POST.get("key", ""),
        all_below=request.POST.get("all_below") == "1",
        actor=username(request.user),
        reason=reason,
    )
    count = f"{result.values:,}"
    if not result.is_complete:
        text = _("Values removed so far: {count}. Invalidate the prefix again to remove the rest.")
        return ActionResult(text=format_lazy(text, count=count), level=messages.WARNING)
    if not result.values:
        return ActionResult(text=_("Redis had no such value. Any local copies were removed."))
    text = ngettext_lazy(
        "{count} value removed from every tier.",
        "{count} values removed from every tier.",
        result.values,
    )
    return ActionResult(text=format_lazy(text, count=count))


def _flush(request: HttpRequest, record: CacheRecord, reason: str) -> ActionResult:
    if operations.flush(record.key, actor=username(request.user), reason=reason):
        return ActionResult(text=_("All earlier writes are in the database."))
    text = _(
        "The flush did not finish in time. Running `concord flush` processes will continue it."
    )
    return ActionResult(text=text, level=messages.WARNING)


def _migrate(request: HttpRequest, record: CacheRecord, reason: str) -> ActionResult:
    key, to = request.POST.get("key", ""), _chosen_node(request, record)
    if operations.migrate(record.key, key, to=to, actor=username(request.user), reason=reason):
        return ActionResult(text=format_lazy(_("Node {node} now owns {key}."), node=to, key=key))
    text = format_lazy(_("Key {key} has no cached value, so nothing was migrated."), key=key)
    return ActionResult(text=text, level=messages.WARNING)


def _drain(request: HttpRequest, record: CacheRecord, reason: str) -> ActionResult:
    node = _chosen_node(request, record)
    operations.drain(record.key, node, actor=username(request.user), reason=reason)
    return ActionResult(text=format_lazy(_("Node {node} no longer owns any keys."), node=node))


def _chosen_node(request: HttpRequest, record: CacheRecord) -> str:
    return request.POST.get(f"{NODE_FIELD_PREFIX}{record.key}", "")


@admin.register(CacheRecord)
class CacheRecordAdmin(InterventionAdmin):
    audit_object = "cache"
    count_format = ngettext_lazy("{count} cache", "{count} caches", "count")
    confirmation_template = "admin/coordination/confirm_caches.html"
    list_display = CACHE.pick(
        *("key", "policy", "name", "address", "max_staleness_ms", "hits", "fetched", "above"),
        *("gaps", "heard_at", "disputed"),
    )
    list_filter = (CACHE.filter("policy"),)
    fieldsets = (
        CACHE.fieldset(None, "key", "name", "policy", "address", "max_staleness_ms"),
        CACHE.fieldset(_("Activity"), "hits", "fetched", "absent", "heard_at", "seen_at"),
        CACHE.fieldset(_("Consistency"), "disputed", "found", "above", "gaps", "gap_at"),
        CACHE.fieldset(_("Details"), "journal", "processes", collapsed=True),
    )
    search_fields = ("key", "name")
    ordering = ("key",)
    actions = (
        confirmed_action(
            "invalidate",
            _("Invalidate a key or a key prefix"),
            _invalidate,
            audited_as=Action.INVALIDATE_CACHE,
            button_label=_("Invalidate"),
        ),
        confirmed_action(
            "flush",
            _("Flush to the database"),
            _flush,
            audited_as=Action.FLUSH_CACHE,
            button_label=_("Flush"),
            applies=lambda row: row.policy == "write-back",
        ),
        confirmed_action(
            "migrate",
            _("Migrate a key to another node"),
            _migrate,
            audited_as=Action.MIGRATE_CACHE_KEY,
            button_label=_("Migrate"),
            applies=lambda row: row.policy == "write-migrate",
        ),
        confirmed_action(
            "drain",
            _("Drain a node"),
            _drain,
            audited_as=Action.DRAIN_CACHE_NODE,
            button_label=_("Drain"),
            applies=lambda row: row.policy == "write-migrate",
        ),
    )

    def confirmation_rows(self, rows: list[Any]) -> list[CacheConfirmationRow]:
        return [
            CacheConfirmationRow(record=row, field=f"{NODE_FIELD_PREFIX}{row.key}") for row in rows
        ]
