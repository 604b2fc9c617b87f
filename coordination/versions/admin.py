"""Versioned rows in Django's admin: a page that was opened before somebody else saved says so.

The form carries the version that was shown, signed, as a hidden field. Saving compares it, first
with the row as it stands and then in the UPDATE itself.
"""

from datetime import UTC, datetime
from typing import Any

from django import forms
from django.contrib import messages
from django.contrib.admin.models import LogEntry
from django.contrib.contenttypes.models import ContentType
from django.core import checks
from django.db.models import Model
from django.http import HttpRequest, HttpResponse, HttpResponseRedirect
from django.utils import timezone

from coordination.exceptions import ConflictError
from coordination.guards.forms import extend_fieldsets, extend_form
from coordination.versions.forms import SHOWN, VersionedFormMixin


class _AdminFormMixin(VersionedFormMixin):
    def conflict_message(self, opened_at: datetime) -> str:
        """Name the user who saved the row, and the fields that differ."""
        return _meanwhile(self, opened_at)


class VersionedForm(_AdminFormMixin, forms.ModelForm):  # type: ignore[type-arg]
    """The admin's form. Elsewhere use `VersionedFormMixin`, which names no other user."""


class VersionedAdmin:
    """Put it in front of `ModelAdmin` of a versioned model.

    A save over somebody else's is refused with what they changed, and who, as far as the row and
    the admin's log tell. The changed row has to be opened again.
    """

    def get_form(
        self, request: HttpRequest, obj: Model | None = None, change: bool = False, **kwargs: Any
    ) -> type[forms.ModelForm]:  # type: ignore[type-arg]
        """The admin's form with the hidden field."""
        own: Any = super()
        form = kwargs.pop("form", None) or self.form  # type: ignore[attr-defined]
        made: type[forms.ModelForm] = own.get_form(  # type: ignore[type-arg]
            request, obj, change=change, form=extend_form(form, _AdminFormMixin, SHOWN), **kwargs
        )
        return made

    def get_fieldsets(self, request: HttpRequest, obj: Any = None) -> list[Any]:
        """The admin's fieldsets; the last one has the hidden field."""
        own: Any = super()
        return extend_fieldsets(own.get_fieldsets(request, obj), SHOWN)

    def changeform_view(self, request: HttpRequest, *args: Any, **kwargs: Any) -> HttpResponse:
        """The page; a conflict that is found only by the UPDATE is found by the form next time."""
        own: Any = super()
        try:
            page: HttpResponse = own.changeform_view(request, *args, **kwargs)
        except ConflictError:
            page = own.changeform_view(request, *args, **kwargs)
        return page

    def delete_view(self, request: HttpRequest, object_id: str, *args: Any, **kwargs: Any) -> Any:
        """The page that deletes; a row that moves on at that moment stays."""
        own: Any = super()
        try:
            return own.delete_view(request, object_id, *args, **kwargs)
        except ConflictError as error:
            messages.error(request, str(error))
            return HttpResponseRedirect(request.get_full_path())

    def check(self, **kwargs: Any) -> list[checks.CheckMessage]:
        """Also: no editing in the list, which shows no versions."""
        own: Any = super()
        found: list[checks.CheckMessage] = own.check(**kwargs)
        if getattr(self, "list_editable", ()):
            found.append(
                checks.Error(
                    f"list_editable of {type(self).__name__} would overwrite what others save.",
                    hint="Edit versioned rows on their own pages: remove list_editable.",
                    obj=type(self),
                    id="concord.E032",
                )
            )
        return found


class VersionedInline:
    """Put it before `TabularInline` or `StackedInline` of a versioned model."""

    def get_formset(self, request: HttpRequest, obj: Any = None, **kwargs: Any) -> Any:
        """Return the inline's formset, in which each form carries the version of its row."""
        own: Any = super()
        inline: Any = self
        if inline.has_change_permission(request, obj):  # read-only rows render no inputs
            kwargs["form"] = extend_form(kwargs.get("form", inline.form), _AdminFormMixin, SHOWN)
        return own.get_formset(request, obj, **kwargs)

    def get_fieldsets(self, request: HttpRequest, obj: Any = None) -> Any:
        """Return the inline's fieldsets, with the hidden field."""
        own: Any = super()
        inline: Any = self
        fieldsets = own.get_fieldsets(request, obj)
        if inline.has_change_permission(request, obj):
            return extend_fieldsets(fieldsets, SHOWN)
        return fieldsets


def _meanwhile(form: Any, opened_at: datetime) -> str:
    # The ORM's kind of time: without USE_TZ it is naive, and SQLite takes no other.
    passed = datetime.now(UTC) - opened_at
    who = _who(form.instance, timezone.now() - passed)
    told = f"Nothing was saved: since this page was opened, {who} saved it"
    differing = [
        f"{form.fields[name].label or name} is now {form.initial.get(name)!r}"
        for name in form.changed_data
        if name in form.initial
    ]
    if differing:
        told += f". Unlike here, {', '.join(differing)}"
    return f"{told}. Open the page again to go on from there."


def _who(row: Model, since: datetime) -> str:
    entry = (
        LogEntry.objects.filter(
            content_type=ContentType.objects.get_for_model(row, for_concrete_model=False),
            object_id=str(row.pk),
            action_time__gte=since,
        )
        .select_related("user")
        .order_by("-action_time")
        .first()
    )
    return "somebody else" if entry is None else entry.user.get_username()
