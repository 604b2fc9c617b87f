"""Django admin pages for distributed transactions."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any

from django.contrib import admin, messages
from django.contrib.admin.helpers import ACTION_CHECKBOX_NAME
from django.contrib.admin.utils import unquote
from django.db.models import Q, QuerySet
from django.http import HttpRequest, HttpResponse, HttpResponseRedirect
from django.urls import reverse
from django.utils.translation import get_language, ngettext_lazy
from django.utils.translation import gettext_lazy as _

from coordination import conf
from coordination.base.admin.columns import AdminColumns
from coordination.base.admin.model_admins import (
    InterventionAdmin,
    ReadOnlyAdmin,
    StatusFilter,
)
from coordination.exceptions import StoreUnavailable
from coordination.security.audit.permissions import VIEW_DASHBOARD
from coordination.security.hidden_values import SecretFinder
from coordination.security.redaction import shown_as
from coordination.transactions.core import late_finishes
from coordination.transactions.core.block_wording import in_block_terms
from coordination.transactions.core.choices import BLOCK_PARTICIPANT, Form
from coordination.transactions.stores.tables import Branch, Transaction

if TYPE_CHECKING:
    from coordination.transactions.core.live_commit import LiveCommit

    BranchTable = admin.TabularInline[Branch, Transaction]
else:  # Django's class is not generic at runtime
    BranchTable = admin.TabularInline

# Exactly the unfinished transactions have `next_at`, which is indexed.
_UNFINISHED = {"next_at__isnull": False}
_NEEDS_ATTENTION = Q(**_UNFINISHED) | Q(heuristic__gt="")
LIVE_ROWS = 20
LIVE_AGE_MS = 1_000
"""A younger commit is ordinary work."""


def _unsaved_row(commit: LiveCommit) -> Transaction:
    """Return a stand-in for the row that a block's commit gets once it has ended."""
    return Transaction(
        gid=commit.gid,
        name=commit.name,
        outcome=commit.outcome,
        pending=int(commit.outcome is None),
        unfinished=len(commit.pending),
    )


def _branches(*rows: Transaction) -> QuerySet[Branch]:
    gids = [row.gid for row in rows]
    return Branch.objects.using(conf.current().transactions.using).filter(transaction_id__in=gids)


def _has_participants(*rows: Transaction) -> bool:
    """Return whether any of the transactions has more than a block's own writes."""
    return _branches(*rows).exclude(participant__startswith=BLOCK_PARTICIPANT).exists()


def _reason(row: Transaction | Branch) -> str:
    return in_block_terms(row.reason)


def _ended_at(row: Transaction) -> object:
    is_copy = late_finishes.is_placeholder(row.ended_at, row.decided_at)
    return _("not recorded") if is_copy else row.ended_at


def _finished_at(row: Branch) -> object:
    if row.finished_at is None or not row.participant.startswith(BLOCK_PARTICIPANT):
        return row.finished_at
    owner = Transaction.objects.using(row._state.db).filter(gid=row.transaction_id)
    is_timed = late_finishes.is_timed(
        participant=row.participant,
        form=row.form,
        actual=row.actual,
        finished_at=row.finished_at,
        decided_at=owner.values_list("decided_at", flat=True).first(),
    )
    return row.finished_at if is_timed else _("not recorded")


def _callback(row: Transaction) -> object:
    from coordination.transactions.stores.encrypted_values import display_then

    signature = display_then(row.gid, row.then_signature)
    finder = SecretFinder()
    return shown_as(_without_positional(signature, finder), signature)


def _without_positional(value: Any, finder: SecretFinder) -> Any:
    """Mask the positional arguments in a canvas, whose tasks may be another service's."""
    if isinstance(value, list):
        return [_without_positional(item, finder) for item in value]
    if not isinstance(value, dict):
        return value
    masked = {key: _without_positional(item, finder) for key, item in value.items()}
    if "task" in value and isinstance(value.get("args"), list):
        masked["args"] = finder.positional(value["args"], None)
    return masked


def _arguments(row: Branch) -> object:
    from coordination.transactions.stores.encrypted_values import display_arguments

    return display_arguments(row.transaction_id, row.participant, row.args)


def _result(row: Branch) -> object:
    from coordination.transactions.stores.encrypted_values import display_result

    shown = display_result(row.transaction_id, row.seq, row.result)
    return shown.get("value", shown.get("error"))


TRANSACTION = AdminColumns(
    {
        "gid": _("transaction id"),
        "name": _("name"),
        "key": _("idempotency key"),
        "protocol": _("protocol"),
        "node": _("node"),
        "register": _("decision stored in"),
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
    readers={"reason": _reason, "then_signature": _callback, "ended_at": _ended_at},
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
        "result": _("return value"),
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
        "mode": {
            "xa": _("database transaction"),
            "tcc": "TCC",
            "http": "HTTP",
            "saga": _("saga step"),
        },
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
    readers={
        "participant": lambda row: in_block_terms(row.participant),
        "reason": _reason,
        "args": _arguments,
        "result": _result,
        "finished_at": _finished_at,
    },
)


class BranchInline(BranchTable):
    model = Branch
    fields = BRANCH.pick(
        "seq",
        "participant",
        "using",
        "mode",
        "form",
        "vote",
        "actual",
        "attempts",
        "reason",
        "last_error",
    )
    readonly_fields = fields
    ordering = ("seq",)
    extra = 0
    can_delete = False

    def get_queryset(self, request: HttpRequest) -> QuerySet[Branch]:
        """Read from the coordinator's database, because a router might choose a replica."""
        return super().get_queryset(request).using(conf.current().transactions.using)

    def has_view_permission(self, request: HttpRequest, obj: Any = None) -> bool:
        is_granted = VIEW_DASHBOARD.is_held_by(request.user)
        return is_granted or super().has_view_permission(request, obj)

    def has_add_permission(self, request: HttpRequest, obj: Any = None) -> bool:
        return False

    def has_change_permission(self, request: HttpRequest, obj: Any = None) -> bool:
        return False


class DatabaseInline(BranchInline):
    """The branches of a block, which are its databases."""

    verbose_name_plural = _("Databases")
    fields = BRANCH.pick("using", "actual", "attempts", "reason", "last_error")
    readonly_fields = fields


class OutcomeFilter(StatusFilter):
    """Filter transactions by state: undecided, unfinished, ended or heuristic.

    "Unfinished" means decided but not yet applied in every branch. "Heuristic" means that a branch
    did, or may have done, the opposite of the decided outcome.
    """

    CHOICES = {
        "undecided": (_("undecided"), {"outcome__isnull": True, **_UNFINISHED}),
        "unfinished": (_("unfinished"), {"outcome__isnull": False, **_UNFINISHED}),
        "ended": (_("finished"), {"ended_at__isnull": False}),
        "heuristic": (_("heuristic"), {"heuristic__gt": ""}),
    }


@admin.register(Transaction)
class TransactionAdmin(InterventionAdmin):
    actions_module = "coordination.transactions.actions"
    audit_object = "transaction"
    count_format = ngettext_lazy("{count} transaction", "{count} transactions", "count")
    change_list_template = "admin/coordination/transactions.html"
    confirmation_template = "admin/coordination/confirm_transactions.html"
    form_fields = {"branch": "branch:{row.pk}"}
    list_display = TRANSACTION.pick("name", "outcome", "heuristic", "created_at", "gid")
    list_display_links = TRANSACTION.pick("name", "gid")
    list_filter = (OutcomeFilter, *map(TRANSACTION.filter, ("outcome", "protocol", "node")))
    fieldsets = (
        TRANSACTION.fieldset(None, "name", "gid", "key", "node", "protocol", "register"),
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
    window_column = "created_at"
    inlines = (BranchInline,)

    def get_inlines(self, request: HttpRequest, obj: Any) -> Any:
        return self.inlines if obj is None or _has_participants(obj) else (DatabaseInline,)

    def get_fieldsets(self, request: HttpRequest, obj: Any = None) -> Any:
        """Leave out the protocol's fields for a block, whose author chose no protocol."""
        fieldsets = super().get_fieldsets(request, obj)
        if obj is None or _has_participants(obj):
            return fieldsets
        hidden = TRANSACTION.pick("protocol", "register", "pending", "unfinished")
        sections = []
        for title, options in fieldsets:
            fields = [field for field in options["fields"] if field not in hidden]
            sections.append((title, options | {"fields": fields}))
        return sections

    def changelist_view(
        self, request: HttpRequest, extra_context: dict[str, Any] | None = None
    ) -> HttpResponse:
        """Render the list. A search for a gid also finds a block's commit that has no row yet."""
        self._report_if_live(request, request.GET.get("q", "").strip())
        context = {"live_commits": partial(self._live_commits, request), **(extra_context or {})}
        return super().changelist_view(request, context)

    def _live_commits(self, request: HttpRequest) -> list[dict[str, Any]]:
        from coordination.transactions.deciding import lookup
        from coordination.transactions.diagnostics.stuck_transactions import explain_commit

        return [
            {
                "row": commit,
                "explanation": explain_commit(commit, language=get_language()),
                "actions": self.row_actions(request, _unsaved_row(commit)),
            }
            for commit in lookup.unfinished()[:LIVE_ROWS]
            if commit.age_ms >= LIVE_AGE_MS
        ]

    def selected_rows(self, request: HttpRequest, queryset: QuerySet[Any]) -> list[Any]:
        """Return the selected rows, or a stand-in for a block's unfinished commit."""
        gids = request.POST.getlist(ACTION_CHECKBOX_NAME)
        if len(gids) == 1 and (commit := self._find_live(request, gids[0])):
            return [_unsaved_row(commit)]
        return super().selected_rows(request, queryset)

    def _find_live(self, request: HttpRequest, gid: str) -> LiveCommit | None:
        from coordination.transactions.deciding import lookup

        try:
            return lookup.find(gid) if self.has_view_permission(request) else None
        except StoreUnavailable as error:
            self.message_user(request, str(error), messages.ERROR)
            return None

    def change_view(
        self, request: HttpRequest, object_id: str, *args: Any, **kwargs: Any
    ) -> HttpResponse:
        """Render a transaction's page, or say in the list why it has none yet."""
        if self._report_if_live(request, unquote(object_id)):
            route = "admin:coordination_transaction_changelist"
            return HttpResponseRedirect(reverse(route, current_app=self.admin_site.name))
        return super().change_view(request, object_id, *args, **kwargs)

    def _report_if_live(self, request: HttpRequest, gid: str) -> bool:
        """Import a block's ended commit. Explain any other in a message, and return True."""
        from coordination.transactions.diagnostics.stuck_transactions import explain_commit

        commit = self._find_live(request, gid)
        if commit is None:
            return False
        explanation = explain_commit(commit, language=get_language())
        details = filter(None, [explanation.next, *explanation.causes])
        text = _("Transaction {gid} is not listed yet. It waits for: {details}.")
        message = text.format(gid=gid, details="; ".join(details) or "concord run")
        self.message_user(request, message, messages.WARNING)
        return True

    def always_listed(self, search: str, using: str) -> Q:
        return _NEEDS_ATTENTION | Q(gid=search) | Q(key=search)

    def failure_key(self, row: Any) -> tuple[str, ...]:
        return "transaction", row.gid

    def confirmation_row(self, row: Any) -> dict[str, Any]:
        return {"outcome": TRANSACTION.text(row, "outcome")}

    def confirmation_context(self, rows: list[Any]) -> dict[str, Any]:
        return {
            "has_participants": _has_participants(*rows),
            "awaits_pivot": _branches(*rows).filter(form=Form.PIVOT, vote__isnull=True).exists(),
        }


@admin.register(Branch)
class BranchAdmin(ReadOnlyAdmin):
    list_display = BRANCH.pick("participant", "vote", "actual", "last_error", "transaction_id")
    list_filter = tuple(map(BRANCH.filter, ("vote", "actual", "mode", "form")))
    fieldsets = (
        BRANCH.fieldset(
            None, "transaction_id", "seq", "participant", "node", "using", "mode", "form"
        ),
        BRANCH.fieldset(_("Outcome"), "vote", "reason", "actual", "attempts", "last_error"),
        BRANCH.fieldset(_("Times"), "voted_at", "precommitted_at", "finished_at", "next_at"),
        BRANCH.fieldset(_("Input"), "args", "result", "after", "parent"),
    )
    search_fields = ("transaction__gid", "participant")
    ordering = ("-id",)
    window_column = "id"

    def always_listed(self, search: str, using: str) -> Q:
        # As a subquery, this alternative could not use an index.
        gids = (
            Transaction.objects.using(using).filter(_NEEDS_ATTENTION).values_list("gid", flat=True)
        )
        return Q(transaction_id__in=[search, *gids])

    def failure_key(self, row: Any) -> tuple[str, ...]:
        return "transaction", row.transaction_id, str(row.seq)
