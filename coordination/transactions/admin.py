"""Django admin pages for distributed transactions.

Rows are read-only. Every admin action changes them through the `operations` module.
"""

from typing import TYPE_CHECKING, Any

from django.contrib import admin, messages
from django.db.models import QuerySet
from django.http import HttpRequest
from django.utils.text import format_lazy
from django.utils.translation import gettext_lazy as _
from django.utils.translation import ngettext_lazy

from coordination.admin_base.actors import username
from coordination.admin_base.columns import AdminColumns
from coordination.admin_base.model_admins import (
    ActionResult,
    InterventionAdmin,
    ReadOnlyAdmin,
    StatusFilter,
    confirmed_action,
)
from coordination.audit.actions import Action
from coordination.audit.permissions import VIEW_DASHBOARD
from coordination.transactions import operations
from coordination.transactions.core.types import Outcome
from coordination.transactions.stores.backends import store
from coordination.transactions.stores.encrypted_values import display_arguments, display_then
from coordination.transactions.stores.tables import Branch, Transaction

if TYPE_CHECKING:
    BranchTable = admin.TabularInline[Branch, Transaction]
else:  # Django's class is not generic at runtime
    BranchTable = admin.TabularInline

TRANSACTION = AdminColumns(
    {
        "gid": _("transaction id"),
        "name": _("name"),
        "key": _("idempotency key"),
        "protocol": _("protocol"),
        "node": _("node"),
        "register": _("register"),
        "outcome": _("outcome"),
        "reason": _("reason"),
        "decided_by": _("decided by"),
        "heuristic": _("heuristic outcome"),
        "pending": _("votes missing"),
        "unfinished": _("branches unfinished"),
        "attempts": _("attempts"),
        "created_at": _("started at"),
        "deadline_at": _("deadline"),
        "decided_at": _("decided at"),
        "ended_at": _("finished at"),
        "audited_at": _("audited at"),
        "next_at": _("next retry at"),
        "then_signature": _("callback"),
        "continued_at": _("callback sent at"),
    },
    labels={
        "outcome": {
            "committed": _("committed"),
            "aborted": _("aborted"),
        },
        "heuristic": {
            "commit": _("heuristic commit"),
            "rollback": _("heuristic rollback"),
            "mixed": _("mixed outcome"),
            "hazard": _("heuristic hazard"),
        },
    },
    readers={"then_signature": lambda row: display_then(row.gid, row.then_signature)},
)
BRANCH = AdminColumns(
    {
        "transaction_id": _("transaction id"),
        "seq": _("branch number"),
        "participant": _("participant"),
        "node": _("node"),
        "using": _("database"),
        "mode": _("mode"),
        "form": _("commit method"),
        "args": _("arguments"),
        "after": _("runs after"),
        "parent": _("parent branch"),
        "vote": _("vote"),
        "reason": _("reason"),
        "actual": _("actual outcome"),
        "attempts": _("attempts"),
        "last_error": _("last error"),
        "voted_at": _("voted at"),
        "precommitted_at": _("precommitted at"),
        "finished_at": _("finished at"),
        "next_at": _("next retry at"),
    },
    labels={
        "form": {
            "prepare": _("two-phase"),
            "last": _("last resource"),
            "one_phase": _("one-phase"),
            "pivot": _("saga pivot"),
            "forward": _("after the pivot"),
        },
        "vote": {
            "yes": _("yes"),
            "no": _("no"),
            "read_only": _("read-only"),
        },
        "actual": {
            "committed": _("committed"),
            "aborted": _("aborted"),
            "read_only": _("read-only"),
            "heuristic_commit": _("heuristic commit"),
            "heuristic_rollback": _("heuristic rollback"),
            "heuristic_hazard": _("heuristic hazard"),
        },
    },
    readers={"args": lambda row: display_arguments(row.transaction_id, row.participant, row.args)},
)


class BranchInline(BranchTable):
    model = Branch
    fields = BRANCH.pick(
        *("seq", "participant", "using", "mode", "form", "vote", "actual"),
        *("attempts", "reason", "last_error"),
    )
    readonly_fields = fields
    ordering = ("seq",)
    extra = 0
    can_delete = False

    def get_queryset(self, request: HttpRequest) -> QuerySet[Branch]:
        """Read from the coordinator's database, because a router might choose a replica."""
        return super().get_queryset(request).using(store().using)

    def has_view_permission(self, request: HttpRequest, obj: Any = None) -> bool:
        is_granted = request.user.has_perm(str(VIEW_DASHBOARD))
        return is_granted or super().has_view_permission(request, obj)

    def has_add_permission(self, request: HttpRequest, obj: Any = None) -> bool:
        return False

    def has_change_permission(self, request: HttpRequest, obj: Any = None) -> bool:
        return False


class OutcomeFilter(StatusFilter):
    """Filter transactions by state: undecided, unfinished, ended or heuristic.

    "Unfinished" means decided but not yet applied in every branch. "Heuristic" means that a branch
    did, or may have done, the opposite of the decided outcome.
    """

    CHOICES = {
        "undecided": (_("undecided"), {"outcome__isnull": True}),
        "unfinished": (_("unfinished"), {"outcome__isnull": False, "ended_at__isnull": True}),
        "ended": (_("finished"), {"ended_at__isnull": False}),
        "heuristic": (_("heuristic"), {"heuristic__gt": ""}),
    }


def _retry(request: HttpRequest, row: Transaction, reason: str) -> ActionResult:
    count = operations.retry_now([row.gid], actor=username(request.user), reason=reason)
    if count:
        return ActionResult(text=_("The pending messages were sent again."))
    return ActionResult(text=_("The transaction has already finished, so nothing was sent."))


def _acknowledge(request: HttpRequest, row: Transaction, reason: str) -> ActionResult:
    count = operations.acknowledge(row.gid, actor=username(request.user), reason=reason)
    text = ngettext_lazy(
        "{count} violation was acknowledged.", "{count} violations were acknowledged.", count
    )
    return ActionResult(text=format_lazy(text, count=count))


def _abort(request: HttpRequest, row: Transaction, reason: str) -> ActionResult:
    return _resolve(request, row, Outcome.ABORTED, reason)


def _commit(request: HttpRequest, row: Transaction, reason: str) -> ActionResult:
    return _resolve(request, row, Outcome.COMMITTED, reason)


def _resolve(request: HttpRequest, row: Transaction, outcome: Outcome, reason: str) -> ActionResult:
    resolution = operations.resolve(
        row.gid, outcome=outcome, actor=username(request.user), reason=reason
    )
    text = {
        (Outcome.COMMITTED, True): _("The transaction is now committed."),
        (Outcome.COMMITTED, False): _("The transaction was already committed."),
        (Outcome.ABORTED, True): _("The transaction is now aborted."),
        (Outcome.ABORTED, False): _("The transaction was already aborted."),
    }[resolution.outcome, resolution.changed]
    level = messages.SUCCESS if resolution.outcome is outcome else messages.WARNING
    return ActionResult(text=text, level=level)


@admin.register(Transaction)
class TransactionAdmin(InterventionAdmin):
    audit_object = "transaction"
    count_format = ngettext_lazy("{count} transaction", "{count} transactions", "count")
    confirmation_template = "admin/coordination/confirm_transactions.html"
    list_display = TRANSACTION.pick(
        *("gid", "name", "outcome", "heuristic", "pending", "unfinished"),
        *("created_at", "decided_at", "ended_at", "reason"),
    )
    list_filter = (OutcomeFilter, *map(TRANSACTION.filter, ("outcome", "protocol", "node")))
    fieldsets = (
        TRANSACTION.fieldset(None, "gid", "name", "key", "node", "protocol", "register"),
        TRANSACTION.fieldset(
            _("Outcome"), "outcome", "reason", "decided_by", "heuristic", "pending", "unfinished"
        ),
        TRANSACTION.fieldset(
            _("Times"), "created_at", "deadline_at", "decided_at", "ended_at", "audited_at"
        ),
        TRANSACTION.fieldset(
            _("Recovery and callback"),
            "attempts",
            "next_at",
            "then_signature",
            "continued_at",
            collapsed=True,
        ),
    )
    search_fields = ("gid", "name", "key")
    ordering = ("-created_at",)
    date_hierarchy = "created_at"
    inlines = (BranchInline,)
    actions = (
        confirmed_action(
            "retry_now",
            _("Retry now"),
            _retry,
            audited_as=Action.RETRY_TRANSACTION,
            applies=lambda row: row.ended_at is None,
        ),
        confirmed_action(
            "abort_in_doubt",
            _("Resolve in doubt: abort"),
            _abort,
            audited_as=Action.RESOLVE_TRANSACTION,
            button_label=_("Abort"),
            applies=lambda row: row.outcome is None,
        ),
        confirmed_action(
            "commit_in_doubt",
            _("Resolve in doubt: commit"),
            _commit,
            audited_as=Action.RESOLVE_TRANSACTION,
            button_label=_("Commit"),
            applies=lambda row: row.outcome is None and not row.pending,
        ),
        confirmed_action(
            "acknowledge",
            _("Acknowledge a heuristic outcome"),
            _acknowledge,
            audited_as=Action.ACKNOWLEDGE_TRANSACTION,
            button_label=_("Acknowledge"),
            applies=lambda row: row.heuristic and row.ended_at,
        ),
    )

    def confirmation_rows(self, rows: list[Any]) -> list[dict[str, Any]]:
        return [{"record": row, "outcome": TRANSACTION.text(row, "outcome")} for row in rows]


@admin.register(Branch)
class BranchAdmin(ReadOnlyAdmin):
    list_display = BRANCH.pick(
        *("transaction_id", "seq", "participant", "using", "mode", "form"),
        *("vote", "actual", "attempts", "last_error"),
    )
    list_filter = tuple(map(BRANCH.filter, ("vote", "actual", "mode", "form")))
    fieldsets = (
        BRANCH.fieldset(
            None, "transaction_id", "seq", "participant", "node", "using", "mode", "form"
        ),
        BRANCH.fieldset(_("Outcome"), "vote", "reason", "actual", "attempts", "last_error"),
        BRANCH.fieldset(_("Times"), "voted_at", "precommitted_at", "finished_at", "next_at"),
        BRANCH.fieldset(_("Input"), "args", "after", "parent"),
    )
    search_fields = ("transaction__gid", "participant")
    ordering = ("-id",)
