"""Base classes for Concord's admin pages: read-only lists, and actions that need a confirmation."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from dataclasses import replace
from importlib import import_module
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, ClassVar, Final

import django
from django.contrib import admin, messages
from django.contrib.admin import helpers
from django.contrib.admin.options import IS_POPUP_VAR, IncorrectLookupParameters
from django.contrib.admin.utils import quote, unquote
from django.core.exceptions import PermissionDenied
from django.db.models import Q, QuerySet
from django.http import HttpRequest, HttpResponse, HttpResponseRedirect
from django.template.response import TemplateResponse
from django.urls import URLPattern, reverse
from django.utils import translation
from django.utils.text import format_lazy
from django.utils.translation import gettext, gettext_lazy

from coordination import conf
from coordination.base.admin import recent_changes, result_messages
from coordination.base.admin.access import (
    READ_ONLY,
    RequestedAction,
    missing_permission,
    refusal_cause,
    request_origin,
)
from coordination.base.admin.columns import EMPTY, time_element
from coordination.base.admin.operator_actions import (
    ActionAttempt,
    ActionInputError,
    AdminAction,
    OperatorAction,
)
from coordination.base.admin.reasons import REASON_LENGTH_MAX, REASON_LENGTH_MIN
from coordination.base.admin.reveal import RevealMixin
from coordination.connections.django_db import tenants
from coordination.exceptions import CoordinationError, OutcomeUnknown, StoreUnavailable
from coordination.kernel.text_sanitizer import note_text
from coordination.routers import vendor_supports
from coordination.security.audit.actions import Action
from coordination.security.audit.permissions import VIEW_DASHBOARD, has_permission
from coordination.security.audit.results import ActionResult
from coordination.translatable import Text

SELECTED_MAX: Final = 100
FROM_DETAIL_FIELD: Final = "from_detail"
"""The form field that is present if an action was started on a row's detail page.

The operator is then redirected back to that page after the action.
"""

if TYPE_CHECKING:
    ModelAdmin = admin.ModelAdmin[Any]
else:  # Django's class is not generic at runtime
    ModelAdmin = admin.ModelAdmin


class StatusFilter(admin.SimpleListFilter):
    """Filters rows by status. `CHOICES` maps each status to its label and filter arguments."""

    title = gettext_lazy("status")
    parameter_name = "standing"  # the released name, which bookmarked URLs contain
    CHOICES: ClassVar[dict[str, tuple[Text, dict[str, Any]]]]
    WINDOWED: ClassVar[tuple[str, ...]] = ()
    """The choices that have no index. They search only the list's window."""

    def lookups(self, request: HttpRequest, model_admin: Any) -> list[tuple[str, Text]]:
        return [(choice, label) for choice, (label, _lookups) in self.CHOICES.items()]

    def queryset(self, request: HttpRequest, queryset: QuerySet[Any]) -> QuerySet[Any]:
        if not (value := self.value()):
            return queryset
        if value not in self.CHOICES:  # an action on all rows must not ignore it
            raise IncorrectLookupParameters(value)
        return queryset.filter(**self.CHOICES[value][1])


class ReadOnlyAdmin(RevealMixin, ModelAdmin):
    """An admin page whose rows can be viewed but not added, edited or deleted.

    The data is changed only through Concord's operations, such as force-releasing a lock.
    """

    view_permission = VIEW_DASHBOARD
    """Opens the page, as the model's own view permission does."""
    window_column = ""
    """For a table that grows, the indexed column by which the list covers the newest rows."""
    show_full_result_count = False
    change_list_template = "admin/coordination/list.html"
    empty_value_display = EMPTY
    object_history_template = "admin/coordination/history.html"

    class Media:
        css = {"all": ("coordination/admin.css",)}
        js = ("coordination/admin.js",)

    def get_urls(self) -> list[URLPattern]:
        """Return the page's routes, which recover from an outage and from an ended session."""
        from coordination.base.admin.admin_routes import as_admin_route  # not needed at start-up

        return [as_admin_route(route, self) for route in super().get_urls()]

    def get_changelist(self, request: HttpRequest, **kwargs: Any) -> Any:
        from coordination.base.admin.change_list import WindowedChangeList  # not needed at start-up

        return WindowedChangeList if self.window_column else super().get_changelist(request)

    def always_listed(self, search: str, using: str) -> Q:
        """Return the rows that no window leaves out. Each alternative needs an index.

        These are the rows that need attention, and those that `search` names exactly.
        """
        return Q() if self.opts.auto_field else Q(pk=search)

    def precedes_window(self, list_filter: admin.ListFilter) -> bool:
        """Return whether a filter applies to the whole table, and the window to its matches."""
        if isinstance(list_filter, StatusFilter):
            return list_filter.value() not in list_filter.WINDOWED
        return isinstance(list_filter, admin.SimpleListFilter | admin.DateFieldListFilter)

    def change_view(
        self, request: HttpRequest, object_id: str, *args: Any, **kwargs: Any
    ) -> HttpResponse:
        """Render a row's page. Refuse "Reveal values" to a user who may not view the row."""
        if "_reveal" in request.POST and not self.has_view_permission(request):
            cause = missing_permission(self.view_permission)
            kind, name = str(self.opts.model_name), unquote(object_id)
            asked = RequestedAction(
                request=request, action=Action.VIEW_PAYLOAD, object=kind, name=name
            )
            with request_origin("admin", request):
                asked.record_refusal(cause)
            raise PermissionDenied(cause)
        return super().change_view(request, object_id, *args, **kwargs)

    def history_view(
        self, request: HttpRequest, object_id: str, extra_context: dict[str, Any] | None = None
    ) -> HttpResponse:
        """Render Django's history page for a row, with times in the viewer's time zone."""
        from coordination.base.admin.trail_context import trail_context  # not needed at start-up

        page = super().history_view(request, object_id, extra_context)
        if isinstance(page, TemplateResponse) and page.context_data is not None:
            page.context_data["media"] = self.media
            page.context_data["trail"] = trail_context(request, self, page.context_data["object"])
            for entry in page.context_data["action_list"]:
                entry.time_element = time_element(entry.action_time)
        return page

    def get_queryset(self, request: HttpRequest) -> QuerySet[Any]:
        """Return the page's rows from the coordinator database (`TRANSACTIONS["USING"]`).

        A database router could choose a lagging replica, and admin actions must not rely on
        outdated rows.
        """
        queryset: QuerySet[Any] = super().get_queryset(request)
        return queryset.using(conf.current().transactions.using)

    def has_view_permission(self, request: HttpRequest, obj: Any = None) -> bool:
        if tenants.current():
            return False  # the rows belong to all tenants
        # A MySQL database has none of these tables.
        has_table = vendor_supports(conf.current().transactions.using, self.model._meta.model_name)
        is_granted = self.view_permission.is_held_by(request.user)
        return has_table and (is_granted or super().has_view_permission(request, obj))

    def has_add_permission(self, request: HttpRequest) -> bool:
        return False

    def has_change_permission(self, request: HttpRequest, obj: Any = None) -> bool:
        return False

    def has_delete_permission(self, request: HttpRequest, obj: Any = None) -> bool:
        return False


class InterventionAdmin(ReadOnlyAdmin):
    """A page whose actions first show the affected rows and require a reason."""

    change_form_template = "admin/coordination/detail.html"
    actions_module: str
    """The module that declares the page's operator actions.

    It imports the stores, so it is loaded by the first request and not listed in `actions`.
    """
    audit_object: str
    """The type of the rows' objects in the audit log, such as "lock"."""
    name_field = "pk"
    """The field by which messages and the audit log name a row."""
    count_format: Text
    """The text for a row count, such as "3 locks". Create it with `ngettext_lazy(…, "count")`."""
    confirmation_template: str
    """The template of the confirmation page."""
    form_fields: Mapping[str, str] = MappingProxyType({})
    """The name on the confirmation page of each field that the actions read.

    `{row.key}` in a name makes the field belong to one row.
    """

    def render_change_form(
        self, request: HttpRequest, context: dict[str, Any], *args: Any, **kwargs: Any
    ) -> HttpResponse:
        """Show a row's page, with a button for each action that applies and is permitted."""
        context["read_only"] = _read_only_notice()
        context["row_actions"] = self.row_actions(request, context["original"])
        return super().render_change_form(request, context, *args, **kwargs)

    def row_actions(self, request: HttpRequest, row: Any) -> list[AdminAction]:
        """Return the actions that apply to a row and are permitted."""
        return [
            entry
            for action, entry in self._entries()
            if has_permission(request.user, action.audited_as) and entry.applies(row)
        ]

    def selected_rows(self, request: HttpRequest, queryset: QuerySet[Any]) -> list[Any]:
        """Return the rows of an action, or enough of them to show that there are too many."""
        return list(queryset.order_by("pk")[: SELECTED_MAX + 1])

    def get_actions(self, request: HttpRequest, action_location: Any = None) -> dict[str, Any]:
        """Return the actions that the user may run now. Django runs no others."""
        # Django 6.1 added this parameter, and looks for its name in the signature.
        location = {} if action_location is None else {"action_location": action_location}
        offered = {
            entry.name: self.get_action(_django_action(action, entry), **location)
            for action, entry in self._entries()
            if IS_POPUP_VAR not in request.GET
            and not refusal_cause(request.user, action.audited_as)
        }
        actions = super().get_actions(request, **location) | offered
        return {name: action for name, action in actions.items() if action}

    def changelist_view(
        self, request: HttpRequest, extra_context: dict[str, Any] | None = None
    ) -> HttpResponse:
        """Render the list or run the posted action. Record the refusal of a forbidden action."""
        with request_origin("admin", request):
            for action, entry in self._entries():
                if entry.name not in request.POST.getlist("action"):
                    continue
                cause = refusal_cause(request.user, action.audited_as)
                if not cause and not self.has_view_permission(request):
                    cause = missing_permission(self.view_permission)
                if cause:
                    self._refuse_selection(request, action, cause)
                    raise PermissionDenied(cause)
            context = {"read_only": _read_only_notice(), **(extra_context or {})}
            return super().changelist_view(request, context)

    def confirm_or_run(
        self,
        request: HttpRequest,
        queryset: QuerySet[Any],
        action: OperatorAction,
        entry: AdminAction,
    ) -> HttpResponse | None:
        """Show the confirmation page or, once it is submitted, apply the action to each row."""
        rows = self.selected_rows(request, queryset)
        if not 0 < len(rows) <= SELECTED_MAX:
            too_many = format_lazy(gettext_lazy("Select at most {count} rows."), count=SELECTED_MAX)
            message = too_many if rows else gettext_lazy("The selected rows no longer exist.")
            self._refuse_selection(request, action, message)
            self.message_user(request, message, messages.ERROR)
            return None
        if "confirmed" not in request.POST or not self._check_reason(request, action):
            return self._confirmation_page(request, rows, action, entry)
        for row in rows:
            self._act_on(self._attempt(request, action, row), action, entry)
        return HttpResponseRedirect(self._return_url(request, rows[0].pk))

    def changed_values(self, attempt: ActionAttempt, result: ActionResult) -> Mapping[str, Any]:
        """Return the new attributes of an action's row, if the observer records them later."""
        return {}

    def get_changelist_instance(self, request: HttpRequest) -> Any:
        changelist = super().get_changelist_instance(request)
        recent_changes.apply(request, changelist.result_list)
        return changelist

    def get_object(self, request: HttpRequest, *args: Any, **kwargs: Any) -> Any:
        if (row := super().get_object(request, *args, **kwargs)) is not None:
            recent_changes.apply(request, [row])
        return row

    def confirmation_context(self, rows: list[Any]) -> dict[str, Any]:
        """Return the values of the confirmation page that depend on all selected rows."""
        return {}

    def confirmation_row(self, row: Any) -> dict[str, Any]:
        """Return what the confirmation template shows of a row, besides its record and preview."""
        return {}

    def posted_form(self, request: HttpRequest, row: Any) -> dict[str, str]:
        """Return the fields that were posted for a row. May raise ActionInputError."""
        names = {name: posted.format(row=row) for name, posted in self.form_fields.items()}
        posted = request.POST.dict()
        return {name: posted[each] for name, each in names.items() if each in posted}

    def audit_target(self, row: Any) -> tuple[str, dict[str, str]]:
        """Return the name and details (store, kind) of a row's object, for the audit log."""
        details = {key: getattr(row, key) for key in ("store", "kind") if hasattr(row, key)}
        return getattr(row, self.name_field), details

    def _entries(self) -> list[tuple[OperatorAction, AdminAction]]:
        declared = vars(import_module(self.actions_module)).values()
        actions = (each for each in declared if isinstance(each, OperatorAction))
        return [(action, entry) for action in actions for entry in action.admin]

    def _attempt(self, request: HttpRequest, action: OperatorAction, row: Any) -> ActionAttempt:
        """Return an attempt on `row` or, if that is None, on all selected rows."""
        keys = request.POST.getlist(helpers.ACTION_CHECKBOX_NAME)
        name, details = (", ".join(keys), {}) if row is None else self.audit_target(row)
        return ActionAttempt(
            request=request,
            action=action.audited_as,
            object=self.audit_object,
            name=name,
            details=details,
            record=row,
            in_admin=True,
        )

    def _refuse_selection(self, request: HttpRequest, action: OperatorAction, cause: Text) -> None:
        """Record in one audit log entry that the action was refused for all selected rows."""
        keys = request.POST.getlist(helpers.ACTION_CHECKBOX_NAME)
        is_single = len(keys) == 1 and keys[0].isprintable()
        row = self.get_object(request, keys[0]) if is_single else None
        self._attempt(request, action, row).record_refusal(cause)

    def _check_reason(self, request: HttpRequest, action: OperatorAction) -> bool:
        """Return whether the posted reason is long enough. If not, record and show the refusal."""
        if len(request.POST.get("reason", "").strip()) >= REASON_LENGTH_MIN:
            return True
        too_short = gettext_lazy("Enter a reason of at least {count} characters.")
        message = format_lazy(too_short, count=REASON_LENGTH_MIN)
        self._refuse_selection(request, action, message)
        self.message_user(request, message, messages.ERROR)
        return False

    def _run(
        self, attempt: ActionAttempt, action: OperatorAction, fields: Mapping[str, str]
    ) -> ActionResult:
        """Run the action with the posted form and `fields`. Return an error as a result."""
        try:
            form = {**self.posted_form(attempt.request, attempt.record), **fields}
            return action.run(replace(attempt, form=form))
        except ActionInputError as error:
            attempt.record_refusal(error.args[0])
            return result_messages.refused(error.args[0])
        except CoordinationError as error:
            return result_messages.failed(error)

    def _act_on(self, attempt: ActionAttempt, action: OperatorAction, entry: AdminAction) -> None:
        request = attempt.request
        row = attempt.record
        result = self._run(attempt, action, entry.fields)
        message = _message(entry, getattr(row, self.name_field), result)
        self.message_user(request, message, result_messages.message_level(result))
        if result.counts.changed:
            recent_changes.remember(request, row, self.changed_values(attempt, result))
        with translation.override(None):
            text = f"{entry.description}: {result.text} Reason: {attempt.reason}"
        self.log_change(request, row, note_text(text, what="reason"))

    def _previews(
        self, request: HttpRequest, rows: list[Any], action: OperatorAction, entry: AdminAction
    ) -> Iterator[dict[str, Any]]:
        """Yield each row of the confirmation page, with the action's `preview` or an `error`.

        Once a store has failed to respond, its other rows get the same error without another
        request, so that the page waits for only one timeout per store.
        """
        unreachable: dict[str, str] = {}
        for row in rows:
            attempt = replace(self._attempt(request, action, row), form=entry.fields)
            store = attempt.details.get("store", attempt.name)
            shown = {"record": row, "preview": None, "error": unreachable.get(store, "")}
            try:
                if action.preview and store not in unreachable:
                    shown["preview"] = action.preview(attempt)
            except ActionInputError:
                pass  # the action does not apply to this row
            except CoordinationError as error:
                shown["error"] = str(error)
                if isinstance(error, StoreUnavailable | OutcomeUnknown):
                    unreachable[store] = str(error)
            yield shown | self.confirmation_row(row)

    def _return_url(self, request: HttpRequest, first_key: Any) -> str:
        if FROM_DETAIL_FIELD not in request.POST:
            return request.get_full_path()
        return reverse(
            f"admin:{self.opts.app_label}_{self.opts.model_name}_change",
            args=[quote(first_key)],
            current_app=self.admin_site.name,
        )

    def _confirmation_page(
        self, request: HttpRequest, rows: list[Any], action: OperatorAction, entry: AdminAction
    ) -> HttpResponse:
        title = gettext("{action}: {rows}").format(
            action=entry.button_label, rows=self.count_format.format(count=len(rows))
        )
        return self._render_confirmation(
            request,
            entry,
            title=title,
            rows=list(self._previews(request, rows, action, entry)),
            return_url=self._return_url(request, rows[0].pk),
            **self.confirmation_context(rows),
        )

    def _render_confirmation(
        self, request: HttpRequest, entry: AdminAction, **shown: Any
    ) -> HttpResponse:
        from coordination.base.admin.list_filter_text import selected_filter_text  # not at start-up

        request.current_app = self.admin_site.name
        context = {
            **self.admin_site.each_context(request),
            "opts": self.opts,
            "media": self.media,
            "breadcrumbs_are_a_list": django.VERSION >= (6, 1),
            "action": entry.name,
            "button_label": entry.button_label,
            "filter_text": selected_filter_text(request, self.list_filter),
            "checkbox": helpers.ACTION_CHECKBOX_NAME,
            "from_detail": FROM_DETAIL_FIELD in request.POST,
            "reason": request.POST.get("reason", ""),
            "reason_length_min": REASON_LENGTH_MIN,
            "reason_length_max": REASON_LENGTH_MAX,
            **entry.context,
            **shown,
        }
        return TemplateResponse(request, self.confirmation_template, context)


def _django_action(action: OperatorAction, entry: AdminAction) -> Any:
    @admin.action(description=entry.description)
    def run(page: InterventionAdmin, request: HttpRequest, rows: QuerySet[Any]) -> Any:
        return page.confirm_or_run(request, rows, action, entry)

    run.__name__ = entry.name
    return run


def _read_only_notice() -> Text:
    return READ_ONLY if conf.current().read_only else ""


def _message(action: AdminAction, name: str, result: ActionResult) -> str:
    """Return the admin message for an action's result on the row called `name`.

    An error that already names the row is prefixed with the action's label. Any other result is
    prefixed with the row's name, in quotes because the admin capitalizes a message's first letter.
    """
    if result.has_failed and re.search(rf"(?<![\w-]){re.escape(name)}(?![\w-])", str(result.text)):
        return gettext("{action}: {error}").format(action=action.button_label, error=result.text)
    return gettext("“{name}”: {result}").format(name=name, result=result.text)
