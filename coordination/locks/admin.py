"""Django admin pages for locks.

The rows cannot be edited. Admin actions change locks by calling the `operations` module.
"""

from collections.abc import Callable
from dataclasses import dataclass
from types import MappingProxyType
from typing import Any

from django.contrib import admin
from django.http import HttpRequest
from django.utils.text import format_lazy
from django.utils.translation import gettext_lazy as _
from django.utils.translation import ngettext_lazy

from coordination.admin_base.actors import username
from coordination.admin_base.columns import AdminColumns, display_value
from coordination.admin_base.model_admins import (
    ActionResult,
    InterventionAdmin,
    ReadOnlyAdmin,
    StatusFilter,
    confirmed_action,
)
from coordination.audit.actions import Action
from coordination.locks import operations
from coordination.locks.observe.records import LockGrant, LockRecord
from coordination.locks.operations import ExpectedLockState
from coordination.translatable import Text

TOKENS_FIELD_PREFIX = "shown_tokens:"
"""The name prefix of the form field that posts back a lock's displayed fencing tokens.

The admin action then affects only the holders that the confirmation page showed.
"""

LockAction = Callable[[ExpectedLockState, str, str], Text]

_ENDS = {
    "released": _("released"),
    "expired": _("expired"),
    "forced": _("force-released"),
    "unseen": _("unknown"),
}
LOCK = AdminColumns(
    {
        "name": _("name"),
        "kind": _("kind"),
        "store": _("store"),
        "owner": _("owner"),
        "token": _("fencing token"),
        "until": _("lease until"),
        "holding": _("number of holders"),
        "holders": _("holders"),
        "waiting": _("number of waiters"),
        "waiting_since": _("waiting since"),
        "waiters": _("waiters"),
        "last_end": _("end of the last grant"),
        "changed_at": _("changed at"),
        "hold_ms_p95": _("hold time, p95 (ms)"),
        "disputed": _("violation"),
        "gap": _("events lost"),
    },
    labels={
        "kind": {
            "lock": _("lock"),
            "semaphore": _("semaphore"),
            "election": _("election"),
            "barrier": _("barrier"),
        },
        "last_end": _ENDS,
    },
)
GRANT = AdminColumns(
    {
        "key": _("lock"),
        "token": _("fencing token"),
        "mode": _("mode"),
        "owner": _("owner"),
        "context": _("thread or task"),
        "request": _("request id"),
        "asked_at": _("requested at"),
        "granted_at": _("granted at"),
        "until": _("lease until"),
        "renewals": _("renewals"),
        "ended_at": _("ended at"),
        "ended": _("end of the grant"),
        "actor": _("operator"),
        "reason": _("reason"),
    },
    labels={
        "mode": {
            "exclusive": _("exclusive"),
            "shared": _("shared"),
            "permit": _("semaphore permit"),
            "party": _("barrier party"),
        },
        "ended": _ENDS,
    },
)


class LockStatusFilter(StatusFilter):
    """Filters locks by whether they are held, have waiters, are free or failed an audit."""

    CHOICES = {
        "held": (_("held"), {"holding__gt": 0}),
        "waited for": (_("waited for"), {"waiting__gt": 0}),
        "free": (_("free"), {"holding": 0}),
        "disputed": (_("with a violation"), {"disputed__gt": ""}),
    }


@dataclass(frozen=True, slots=True, kw_only=True)
class LockConfirmationRow:
    """One lock on the admin page where an operator confirms an action, such as a forced release.

    `tokens` lists the fencing tokens of the holders shown. The form posts them in the field named
    `field`, so that the action can check that the holders have not changed.
    """

    record: LockRecord
    field: str
    tokens: str
    kind: Text


def _with_expected_tokens(
    action: LockAction,
) -> Callable[[HttpRequest, LockRecord, str], ActionResult]:
    """Wrap `action` as an admin action that affects only the lock holders the operator confirmed.

    The holders are identified by the fencing tokens that the confirmation page showed.
    """

    def perform(request: HttpRequest, record: LockRecord, reason: str) -> ActionResult:
        texts = request.POST.get(f"{TOKENS_FIELD_PREFIX}{record.key}", "").split(",")
        shown = ExpectedLockState(
            kind=record.kind,
            name=record.name,
            store=record.store,
            tokens=frozenset(int(text) for text in texts if text.isdecimal()),
        )
        return ActionResult(text=action(shown, username(request.user), reason))

    return perform


def _request_revoke(shown: ExpectedLockState, actor: str, reason: str) -> Text:
    count = operations.request_revoke(shown, actor=actor, reason=reason)
    if not count:
        return _("The lock was no longer held.")
    text = ngettext_lazy(
        "{count} holder was asked to release the lock.",
        "{count} holders were asked to release the lock.",
        count,
    )
    return format_lazy(text, count=count)


def _force_release(shown: ExpectedLockState, actor: str, reason: str) -> Text:
    tokens = operations.force_release(shown, actor=actor, reason=reason)
    if not tokens:
        return _("The lock was no longer held.")
    text = ngettext_lazy(
        "The grant with token {tokens} was force-released.",
        "The grants with tokens {tokens} were force-released.",
        len(tokens),
    )
    return format_lazy(text, tokens=", ".join(str(token) for token in tokens))


def _holder_tokens(record: LockRecord) -> str:
    return ",".join(str(each["token"]) for each in record.holders if each.get("token"))


@admin.register(LockRecord)
class LockRecordAdmin(InterventionAdmin):
    audit_object = "lock"
    count_format = ngettext_lazy("{count} lock", "{count} locks", "count")
    confirmation_template = "admin/coordination/confirm_locks.html"
    confirmation_context = MappingProxyType({"grace_s": operations.GRACE_S})
    list_display = (
        *LOCK.pick("name", "kind", "store", "owner", "token", "until"),
        "waiters_in_line",
        *LOCK.pick("last_end", "changed_at", "disputed"),
    )
    list_filter = (LockStatusFilter, LOCK.filter("kind"), LOCK.filter("store"))
    fieldsets = (
        LOCK.fieldset(None, "name", "kind", "store", "changed_at"),
        LOCK.fieldset(
            _("Holders"), "owner", "holding", "token", "until", "last_end", "hold_ms_p95"
        ),
        LOCK.fieldset(_("Waiters"), "waiting", "waiting_since"),
        LOCK.fieldset(_("Consistency"), "disputed", "gap"),
        LOCK.fieldset(_("Details"), "holders", "waiters", collapsed=True),
    )
    search_fields = ("name", "owner")
    ordering = ("-waiting", "key")
    actions = (
        confirmed_action(
            "request_revoke",
            _("Ask to release"),
            _with_expected_tokens(_request_revoke),
            audited_as=Action.REVOKE_LOCK,
            applies=lambda row: row.holding,
        ),
        confirmed_action(
            "force_release",
            _("Force release"),
            _with_expected_tokens(_force_release),
            audited_as=Action.FORCE_RELEASE_LOCK,
            applies=lambda row: row.holding,
        ),
    )

    @admin.display(description=_("waiters"), ordering="waiting")
    def waiters_in_line(self, record: LockRecord) -> Text:
        if not record.waiting:
            return "0"
        text = _("{count}, next {owner}")
        return display_value(text.format(count=record.waiting, owner=record.waiters[0]["owner"]))

    def row_name(self, row: Any) -> str:
        return str(row.name)

    def confirmation_rows(self, rows: list[Any]) -> list[LockConfirmationRow]:
        return [
            LockConfirmationRow(
                record=row,
                field=f"{TOKENS_FIELD_PREFIX}{row.key}",
                tokens=_holder_tokens(row),
                kind=LOCK.text(row, "kind"),
            )
            for row in rows
        ]


@admin.register(LockGrant)
class LockGrantAdmin(ReadOnlyAdmin):
    list_display = GRANT.pick(
        *("key", "token", "mode", "owner", "granted_at", "until"),
        *("renewals", "ended_at", "ended", "actor", "reason"),
    )
    list_filter = (GRANT.filter("ended"), GRANT.filter("mode"))
    fieldsets = (
        GRANT.fieldset(None, "key", "token", "mode", "owner", "context", "request"),
        GRANT.fieldset(_("Lease"), "asked_at", "granted_at", "until", "renewals"),
        GRANT.fieldset(_("Outcome"), "ended_at", "ended", "actor", "reason"),
    )
    search_fields = ("key", "owner")
    ordering = ("-granted_at",)
