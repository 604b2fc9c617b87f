"""Caches in Django's admin: to be read, and acted on through `operations` alone."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from django.contrib import admin, messages
from django.http import HttpRequest

from coordination.caches import operations
from coordination.caches.records import CacheRecord
from coordination.exceptions import CoordinationError
from coordination.intervening.actors import display_name
from coordination.intervening.admin import Answer, InterventionAdmin, deed

NODE = "node:"
"""Before the alias of a cache: the node that was chosen for it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ToConfirm:
    """A record, and under `field` the node that its deed will be about, if it is about one."""

    record: CacheRecord
    field: str

    def nodes(self) -> Sequence[str]:
        """Those to choose from; none where nobody can tell."""
        try:
            return operations.nodes(self.record.key)
        except CoordinationError:
            return ()


def _invalidate(request: HttpRequest, record: CacheRecord, reason: str) -> Answer:
    done = operations.invalidate(
        record.key,
        request.POST.get("key", ""),
        all_below=request.POST.get("all_below") == "1",
        actor=display_name(request.user),
        reason=reason,
    )
    return Answer(text=done.words)


def _flush(request: HttpRequest, record: CacheRecord, reason: str) -> Answer:
    if operations.flush(record.key, actor=display_name(request.user), reason=reason):
        return Answer(text="all that was written is in the database.")
    text = "it takes longer than a page may wait; flushers go on with it."
    return Answer(text=text, level=messages.WARNING)


def _migrate(request: HttpRequest, record: CacheRecord, reason: str) -> Answer:
    key, to = request.POST.get("key", ""), _node(request, record)
    if operations.migrate(record.key, key, to=to, actor=display_name(request.user), reason=reason):
        return Answer(text=f"{to} owns {key} now.")
    text = f"there is no value of {key}: nothing was done."
    return Answer(text=text, level=messages.WARNING)


def _drain(request: HttpRequest, record: CacheRecord, reason: str) -> Answer:
    node = _node(request, record)
    operations.drain(record.key, node, actor=display_name(request.user), reason=reason)
    return Answer(text=f"{node} owns nothing any more.")


def _node(request: HttpRequest, record: CacheRecord) -> str:
    return request.POST.get(f"{NODE}{record.key}", "")


@admin.register(CacheRecord)
class CacheRecordAdmin(InterventionAdmin):
    thing = "cache"
    confirmation = "admin/coordination/confirm_caches.html"
    list_display = (
        *("key", "policy", "name", "address", "max_staleness_ms", "hits", "fetched", "above"),
        *("gaps", "heard_at", "disputed"),
    )
    list_filter = ("policy",)
    search_fields = ("key", "name")
    ordering = ("key",)
    actions = (
        deed(
            "invalidate",
            "Invalidate a key, or all that begin so",
            _invalidate,
            right="act",
            verb="Invalidate",
        ),
        deed("flush", "Flush into the database", _flush, right="act", verb="Flush"),
        deed("migrate", "Migrate a key to another node", _migrate, right="act", verb="Migrate"),
        deed("drain", "Drain a node", _drain, right="act", verb="Drain"),
    )

    # Nobody edits a record, so this right says what may be done to the caches themselves.
    def has_act_permission(self, request: HttpRequest) -> bool:
        return bool(request.user.has_perm("coordination.change_cacherecord"))

    def shown(self, rows: list[Any]) -> list[ToConfirm]:
        return [ToConfirm(record=row, field=f"{NODE}{row.key}") for row in rows]
