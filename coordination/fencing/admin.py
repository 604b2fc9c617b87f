"""Fenced rows in Django's admin: a person holds no lock, so what they save is UNFENCED."""

from typing import Any

from django import forms
from django.db import router, transaction
from django.db.models import Model, QuerySet
from django.http import HttpRequest
from django.utils.crypto import salted_hmac

from coordination.exceptions import ConflictError
from coordination.fencing import overwrites
from coordination.fencing.deleting import cascading
from coordination.fencing.model import FencedModel
from coordination.fencing.tokens import TOKEN_MAX, UNFENCED
from coordination.guards.forms import CONFLICT, conflict_message, extend_fieldsets, extend_form

SHOWN = "concord_shown"
"""The hidden field: a digest of the values that the page showed."""


class _FencedFormMixin:
    """Refuses a page that would undo what a lock holder wrote after the page was opened."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        form: Any = self
        if not form.instance._state.adding:
            # Not from `form.initial`, to which a form may add values such as the current time.
            shown = [
                str(form.fields[field.name].prepare_value(field.value_from_object(form.instance)))
                for field in form.instance._meta.concrete_fields
                if field.name in form.fields
            ]
            form.initial[SHOWN] = salted_hmac(__name__, repr(shown), algorithm="sha256").hexdigest()

    def full_clean(self) -> None:
        """Validate the form, and check that the row still has the values that were shown."""
        own: Any = super()
        form: Any = self
        own.full_clean()
        if not form.is_bound or form.instance._state.adding:
            return
        # A page that an older release rendered has no digest.
        shown = form.cleaned_data.get(SHOWN) or form.initial[SHOWN]
        if shown != form.initial[SHOWN] or not _lock_if_unchanged(form.instance):
            message = conflict_message(form.instance)
            form.add_error(None, forms.ValidationError(message, code=CONFLICT))


class FencedAdmin:
    """Put it in front of `ModelAdmin`, for a fenced model or one that has fenced rows inline.

    The row keeps its token, so a holder can read the admin's change and write again. A row's own
    page is refused if a value that it showed has changed.
    """

    def get_form(
        self, request: HttpRequest, obj: Model | None = None, change: bool = False, **kwargs: Any
    ) -> Any:
        """Return the admin's form, with the hidden field if it can change a fenced row."""
        own: Any = super()
        if self._edits_fenced_row(request, obj):
            form = kwargs.get("form") or self.form  # type: ignore[attr-defined]
            kwargs["form"] = extend_form(form, _FencedFormMixin, SHOWN)
        return own.get_form(request, obj, change=change, **kwargs)

    def get_fieldsets(self, request: HttpRequest, obj: Any = None) -> Any:
        """Return the admin's fieldsets, with the hidden field if they can change a fenced row."""
        own: Any = super()
        fieldsets = own.get_fieldsets(request, obj)
        if self._edits_fenced_row(request, obj):
            return extend_fieldsets(fieldsets, SHOWN)
        return fieldsets

    def _edits_fenced_row(self, request: HttpRequest, obj: Model | None) -> bool:
        # A read-only page would display the hidden field as a labelled row.
        model_admin: Any = self
        return isinstance(obj, FencedModel) and model_admin.has_change_permission(request, obj)

    def save_model(self, request: HttpRequest, obj: Model, form: Any, change: bool) -> None:
        """Save the row of the page."""
        _save(obj)

    def save_formset(self, request: HttpRequest, form: Any, formset: Any, change: bool) -> None:
        """Save the inline rows of the page."""
        for obj in formset.save(commit=False):
            _save(obj)
        with cascading(UNFENCED):
            for obj in formset.deleted_objects:
                _delete(obj)
        formset.save_m2m()

    def delete_model(self, request: HttpRequest, obj: Model) -> None:
        """Delete one row and what hangs on it."""
        with cascading(UNFENCED):
            _delete(obj)

    def delete_queryset(self, request: HttpRequest, queryset: QuerySet[Model]) -> None:
        """Delete the rows of the action."""
        with cascading(UNFENCED):
            if issubclass(queryset.model, FencedModel):
                queryset = queryset.fenced(UNFENCED)  # type: ignore[attr-defined]
            queryset.delete()


def _lock_if_unchanged(obj: Model) -> bool:
    """Lock the row until the admin's transaction ends. Return False if it is not as it was read."""
    using = router.db_for_write(type(obj), instance=obj)
    try:
        with transaction.atomic(using=using):
            overwrites.check([obj], using, overwrites.written_fields(obj), TOKEN_MAX)
    except ConflictError:
        return False
    return True


def _save(obj: Model) -> None:
    if isinstance(obj, FencedModel):
        obj.save(token=UNFENCED)
    else:
        obj.save()


def _delete(obj: Model) -> None:
    if isinstance(obj, FencedModel):
        obj.delete(token=UNFENCED)
    else:
        obj.delete()
