"""Versioned rows in the Django admin: saving an outdated page shows a conflict error.

The form carries the displayed version in a signed hidden field. A save compares it twice: with the
current row during validation, and in the UPDATE itself.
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
from django.utils.translation import gettext

from coordination.base.guarded_models.displayed_state_field import extend_fieldsets, extend_form
from coordination.exceptions import ConflictError
from coordination.versions.forms import VERSION_FIELD, VersionedFormMixin


class _AdminFormMixin(VersionedFormMixin):
    def conflict_message(self, opened_at: datetime) -> str:
        """Return an error message that names the row's last editor and the fields that differ."""
        return _describe_conflict(self, opened_at)


class VersionedForm(_AdminFormMixin, forms.ModelForm):  # type: ignore[type-arg]
    """An admin form that rejects a conflicting edit, and names the user who changed the row.

    Outside the admin, use `VersionedFormMixin`, which does not reveal user names.
    """


class VersionedAdmin:
    """A `ModelAdmin` mixin for a versioned model. List it before `ModelAdmin`.

    A save that would overwrite another user's change is rejected, and the page must be reloaded.
    The error names the other user and the differing fields, if the row and the admin's log show
    them.
    """

    def get_form(
        self, request: HttpRequest, obj: Model | None = None, change: bool = False, **kwargs: Any
    ) -> Any:
        """Return the admin's form, with the hidden version field."""
        own: Any = super()
        if obj is None:  # A new row has no version, and `UserAdmin` has another form for it.
            return own.get_form(request, obj, change=change, **kwargs)
        form = kwargs.pop("form", None) or self.form  # type: ignore[attr-defined]
        return own.get_form(
            request,
            obj,
            change=change,
            form=extend_form(form, _AdminFormMixin, VERSION_FIELD),
            **kwargs,
        )

    def get_fieldsets(self, request: HttpRequest, obj: Any = None) -> list[Any]:
        """Return the admin's fieldsets, with the hidden version field added to the last one."""
        own: Any = super()
        fieldsets = own.get_fieldsets(request, obj)
        return list(fieldsets) if obj is None else extend_fieldsets(fieldsets, VERSION_FIELD)

    def changeform_view(self, request: HttpRequest, *args: Any, **kwargs: Any) -> HttpResponse:
        """Handle the change page.

        If another writer changes the row just before the save, run the view again so that the form
        shows the conflict as an error.
        """
        own: Any = super()
        try:
            page: HttpResponse = own.changeform_view(request, *args, **kwargs)
        except ConflictError:
            page = own.changeform_view(request, *args, **kwargs)
        return page

    def delete_view(self, request: HttpRequest, object_id: str, *args: Any, **kwargs: Any) -> Any:
        """Handle the delete page. A row that is changed concurrently is not deleted."""
        own: Any = super()
        try:
            return own.delete_view(request, object_id, *args, **kwargs)
        except ConflictError as error:
            messages.error(request, str(error))
            return HttpResponseRedirect(request.get_full_path())

    def check(self, **kwargs: Any) -> list[checks.CheckMessage]:
        """Run Django's checks, and report an error if `list_editable` is set.

        The change list's forms carry no versions, so saving them could overwrite newer changes.
        """
        own: Any = super()
        errors: list[checks.CheckMessage] = own.check(**kwargs)
        if getattr(self, "list_editable", ()):
            errors.append(
                checks.Error(
                    f"list_editable of {type(self).__name__} would overwrite what others save.",
                    hint="Edit versioned rows on their own pages: remove list_editable.",
                    obj=type(self),
                    id="concord.E032",
                )
            )
        return errors


class VersionedInline:
    """An admin inline mixin for a versioned model.

    List it before `TabularInline` or `StackedInline`.
    """

    def get_formset(self, request: HttpRequest, obj: Any = None, **kwargs: Any) -> Any:
        """Return the inline's formset, in which each form carries the version of its row."""
        own: Any = super()
        inline: Any = self
        if inline.has_change_permission(request, obj):  # read-only rows render no inputs
            kwargs["form"] = extend_form(
                kwargs.get("form", inline.form), _AdminFormMixin, VERSION_FIELD
            )
        return own.get_formset(request, obj, **kwargs)

    def get_fieldsets(self, request: HttpRequest, obj: Any = None) -> Any:
        """Return the inline's fieldsets, plus the hidden field that carries the row's version."""
        own: Any = super()
        inline: Any = self
        fieldsets = own.get_fieldsets(request, obj)
        if inline.has_change_permission(request, obj):
            return extend_fieldsets(fieldsets, VERSION_FIELD)
        return fieldsets


def _describe_conflict(form: Any, opened_at: datetime) -> str:
    # Use the ORM's kind of datetime. Without USE_TZ it is naive, and SQLite accepts no other.
    passed = datetime.now(UTC) - opened_at
    editor = _last_editor(form.instance, timezone.now() - passed)
    differing = [
        gettext("{field} is now {value}").format(
            field=form.fields[name].label or name, value=repr(form.initial.get(name))
        )
        for name in form.changed_data
        if name in form.initial
    ]
    if differing:
        return gettext(
            "Nothing was saved: {editor} saved this object after you opened the page. The saved "
            "values differ from yours: {values}. Open the page again and repeat your changes."
        ).format(editor=editor, values=", ".join(differing))
    return gettext(
        "Nothing was saved: {editor} saved this object after you opened the page. Open the page "
        "again and repeat your changes."
    ).format(editor=editor)


def _last_editor(row: Model, since: datetime) -> str:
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
    return gettext("another user") if entry is None else entry.user.get_username()
