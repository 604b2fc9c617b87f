"""The admin's list of the tasks of CELERY_OUTBOX, one database at a time."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final

from django.contrib import admin
from django.contrib import messages as flash
from django.contrib.admin.options import IncorrectLookupParameters
from django.db.models import QuerySet
from django.http import HttpRequest
from django.utils.text import Truncator
from django.utils.translation import gettext_lazy as _

from coordination import conf
from coordination.base.admin.columns import AdminColumns, display_value, encodable
from coordination.base.admin.task_admin import BulkTaskAdmin
from coordination.celery_outbox.core.states import REPAIRABLE
from coordination.celery_outbox.operator.explanations import SECRETS_DELETED, explain
from coordination.celery_outbox.operator.failures import read_traceback
from coordination.celery_outbox.operator.labels import FILTER_LABELS, STATE_LABELS
from coordination.celery_outbox.operator.shown_states import in_states, shown_state
from coordination.celery_outbox.tables import CeleryMessage
from coordination.connections.django_db.introspection import writable_aliases
from coordination.kernel.timestamps import nearest_datetime
from coordination.translatable import Text

_ARGUMENT_CHARS: Final = 60


def _time(column: str) -> Callable[[Any], object]:
    return lambda row: nearest_datetime(at_us) if (at_us := getattr(row, column)) else None


def _argument(name: str) -> Callable[[Any], object]:
    def read(row: CeleryMessage) -> object:
        from coordination.celery_outbox.operator.arguments import read_arguments

        return encodable(getattr(read_arguments(row), name, None))

    return read


def _reason(row: CeleryMessage) -> str:
    from coordination.celery_outbox.operator.arguments import remaining_arguments

    lacks_secrets = row.state in REPAIRABLE and remaining_arguments(row)
    sentences = [explain(row), SECRETS_DELETED if lacks_secrets else None]
    return " ".join(str(sentence) for sentence in sentences if sentence)


# The names `args`, `kwargs` and `traceback` select how a value is masked.
MESSAGE = AdminColumns(
    {
        "task_id": _("Id"),
        "task": _("Task"),
        "state": _("State"),
        "queue": _("Queue"),
        "retries": _("Retries"),
        "sends": _("Sends"),
        "starts": _("Starts"),
        "error": _("Error"),
        "traceback": _("traceback"),
        "reason": _("Reason"),
        "worker": _("Worker"),
        "args": _("Positional arguments"),
        "kwargs": _("Keyword arguments"),
        "created_us": _("Created"),
        "eta_us": _("Not before"),
        "sent_us": _("Last sent"),
        "started_us": _("Started"),
        "ended_us": _("Ended"),
    },
    labels={"state": STATE_LABELS},
    readers={
        "traceback": lambda row: read_traceback(row) or "",
        "reason": _reason,
        **{name: _argument(name) for name in ("args", "kwargs")},
        **{
            column: _time(column)
            for column in ("created_us", "eta_us", "sent_us", "started_us", "ended_us")
        },
    },
)


def _listed_text(name: str) -> Callable[[Any], str | None]:
    return lambda row: getattr(row.texts, name, None)


# The columns that differ in the list. `CeleryChangeList` has read the `texts` of its rows.
LISTED = AdminColumns(
    {"state": _("State"), "error": _("Error")},
    labels={"state": FILTER_LABELS},
    readers={
        "state": lambda row: shown_state(row.state, retries=row.retries, eta_us=row.eta_us),
        "error": _listed_text("error"),
    },
)


@admin.display(description=_("Arguments"))
def arguments(row: Any) -> Any:
    """Return the start of a listed row's masked arguments."""
    return display_value(Truncator(_listed_text("arguments")(row) or "").chars(_ARGUMENT_CHARS))


def _in_each(
    call: Callable[[QuerySet[Any]], Any], aliases: list[str] | None = None
) -> dict[str, Any]:
    from coordination.celery_outbox.operator.databases import in_each
    from coordination.celery_outbox.row_changes import messages  # not needed at start-up

    return in_each(lambda using: call(messages(using)), aliases).found


def _listed_database(chosen: str | None) -> str:
    return chosen if chosen in writable_aliases() else conf.current().transactions.using


class CeleryStateFilter(admin.SimpleListFilter):
    title = _("status")
    parameter_name = "state"

    def lookups(self, request: HttpRequest, model_admin: Any) -> list[tuple[str, Text]]:
        return list(FILTER_LABELS.items())

    def queryset(self, request: HttpRequest, queryset: QuerySet[Any]) -> QuerySet[Any]:
        if not (state := self.value()):
            return queryset
        if state not in FILTER_LABELS:  # an action on all rows must not ignore it
            message = _("“{value}” is not a valid {key}. Known: {known}.")
            known = ", ".join(FILTER_LABELS)
            flash.error(request, message.format(value=state[:40], key="state", known=known))
            raise IncorrectLookupParameters(state)
        return queryset.filter(in_states([state]))


class CeleryResentFilter(admin.SimpleListFilter):
    title = _("repeats")
    parameter_name = "resent"

    def lookups(self, request: HttpRequest, model_admin: Any) -> list[tuple[str, Text]]:
        return [("1", _("Sent again or started twice"))]

    def queryset(self, request: HttpRequest, queryset: QuerySet[Any]) -> QuerySet[Any]:
        from coordination.celery_outbox.operator.listing import is_repeated

        if not (value := self.value()):
            return queryset
        if value != "1":  # an action on all rows must not guess
            raise IncorrectLookupParameters(value)
        return queryset.filter(is_repeated())


class CeleryDatabaseFilter(admin.SimpleListFilter):
    """Offers each database with rows, if there are several. `get_queryset` applies the choice."""

    title = _("database")
    parameter_name = "database"

    def lookups(self, request: HttpRequest, model_admin: Any) -> list[tuple[str, str]]:
        used = [using for using, has_rows in _in_each(_has_rows).items() if has_rows]
        aliases = dict.fromkeys([_listed_database(None), *used])
        return [(using, using) for using in aliases] if len(aliases) > 1 else []

    def value(self) -> str:
        return _listed_database(super().value())

    def choices(self, changelist: Any) -> Any:
        return list(super().choices(changelist))[1:]  # without "All"

    def queryset(self, request: HttpRequest, queryset: QuerySet[Any]) -> QuerySet[Any]:
        return queryset


def _has_rows(rows: QuerySet[Any]) -> bool:
    return bool(rows.order_by("state", "due_us").values_list("state")[:1])


@admin.register(CeleryMessage)
class CeleryTaskAdmin(BulkTaskAdmin):
    list_display = (
        *MESSAGE.pick("task", "task_id"),
        *LISTED.pick("state"),
        arguments,
        *MESSAGE.pick("queue"),
        *LISTED.pick("error"),
        *MESSAGE.pick("created_us"),
    )
    list_filter = (
        CeleryStateFilter,
        CeleryResentFilter,
        CeleryDatabaseFilter,
        *map(MESSAGE.filter, ("queue", "task")),
    )
    window_column = "created_us"
    show_facets = admin.ShowFacets.NEVER
    search_fields = ("task_id",)
    search_help_text = _("Search by id, task name, argument or error.")
    ordering = ("-created_us",)
    fieldsets = (
        MESSAGE.fieldset(None, "task_id", "task", "state", "reason", "error", "queue", "worker"),
        MESSAGE.fieldset(None, "retries", "sends", "starts", "args", "kwargs", "traceback"),
        MESSAGE.fieldset(_("Times"), "created_us", "eta_us", "sent_us", "started_us", "ended_us"),
    )
    actions_module = "coordination.celery_outbox.operator.actions"
    audit_object = "celery_task"

    def has_module_permission(self, request: HttpRequest) -> bool:
        """Leave the page out of the index of a project that has neither the setting nor rows."""
        if not (super().has_module_permission(request) and self.has_view_permission(request)):
            return False
        own = [_listed_database(None)]
        return bool(conf.current().celery_outbox) or any(_in_each(_has_rows, own).values())

    def get_queryset(self, request: HttpRequest) -> QuerySet[Any]:
        from coordination.celery_outbox.row_changes import messages  # not needed at start-up

        return messages(_listed_database(request.GET.get("database"))).defer("payload", "failure")

    def get_object(self, request: HttpRequest, object_id: str, from_field: Any = None) -> Any:
        if not object_id.isprintable():
            return None
        found = _in_each(lambda rows: rows.filter(pk=object_id).first())
        return next(filter(None, found.values()), None)

    def get_search_results(
        self, request: HttpRequest, queryset: QuerySet[Any], search_term: str
    ) -> tuple[QuerySet[Any], bool]:
        return queryset, False  # `CeleryChangeList` searches

    def get_changelist(self, request: HttpRequest, **kwargs: Any) -> Any:
        from coordination.celery_outbox.operator.change_list import CeleryChangeList

        return CeleryChangeList

    def select(
        self, request: HttpRequest, queryset: QuerySet[Any], ids: list[str], states: Sequence[str]
    ) -> Any:
        from coordination.celery_outbox.operator.change_list import requested_filter
        from coordination.celery_outbox.operator.listing import eligible_rows, to_selection
        from coordination.celery_outbox.operator.message_filter import describe_omissions

        if request.POST.get("select_across") == "1":
            chosen = requested_filter(request, queryset)
            omissions = describe_omissions([chosen])
            return to_selection(chosen.eligible_rows(states), omissions=omissions)
        keys = list(filter(str.isprintable, ids))
        found = _in_each(lambda rows: eligible_rows(rows.filter(pk__in=keys), states))
        return to_selection(row for rows in found.values() for row in rows)
