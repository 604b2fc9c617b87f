"""Django admin pages for caches."""

from django.contrib import admin
from django.utils.translation import gettext_lazy as _
from django.utils.translation import ngettext_lazy

from coordination.base.admin.columns import AdminColumns
from coordination.base.admin.durations import exact_duration
from coordination.base.admin.health_column import HealthColumnAdmin
from coordination.caches.observe.records import CacheRecord

CACHE = AdminColumns(
    {
        "key": _("alias"),
        "name": _("name"),
        "policy": _("policy"),
        "address": _("Redis"),
        "max_staleness_ms": _("staleness bound"),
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
    },
    readers={"max_staleness_ms": lambda row: exact_duration(row.max_staleness_ms)},
)


@admin.register(CacheRecord)
class CacheRecordAdmin(HealthColumnAdmin):
    actions_module = "coordination.caches.actions"
    form_fields = {
        "key": "key",
        "all_below": "all_below",
        "to": "node:{row.key}",
        "node": "node:{row.key}",
    }
    audit_object = "cache"
    health_scopes = {"cache": "key"}
    count_format = ngettext_lazy("{count} cache", "{count} caches", "count")
    confirmation_template = "admin/coordination/confirm_caches.html"
    list_display = CACHE.pick("key", "policy", "hits", "fetched", "heard_at", "disputed")
    list_filter = (CACHE.filter("policy"),)
    fieldsets = (
        CACHE.fieldset(None, "key", "name", "policy", "address", "max_staleness_ms"),
        CACHE.fieldset(_("Activity"), "hits", "fetched", "absent", "heard_at", "seen_at"),
        CACHE.fieldset(_("Consistency"), "disputed", "found", "above", "gaps", "gap_at"),
        CACHE.fieldset(_("Details"), "journal", "processes", collapsed=True),
    )
    search_fields = ("key", "name")
    ordering = ("key",)
