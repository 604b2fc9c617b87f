"""Django admin support for `FencedModel`, whose writes normally need a lock's fencing token.

An admin user holds no lock, so saves pass UNFENCED, which skips the token check.
"""

from typing import Any

from django import forms
from django.db import router, transaction
from django.db.models import Model, QuerySet
from django.http import HttpRequest
from django.utils.crypto import salted_hmac

from coordination.base.guarded_models.displayed_state_field import (
    CONFLICT,
    conflict_message,
    extend_fieldsets,
    extend_form,
)
from coordination.base.guarded_models.last_login_form import LastLoginFormMixin
from coordination.base.guarded_models.user_saves import LAST_LOGIN
from coordination.exceptions import ConflictError
from coordination.fencing.client import lost_update_check
from coordination.fencing.client.cascade_deletes import cascading
from coordination.fencing.model import FencedModel
from coordination.fencing.tokens import TOKEN_MAX, UNFENCED

DIGEST_FIELD = "concord_shown"
"""The name of the hidden form field that holds a digest of the row's values as displayed.

The digest shows whether the row changed while the admin page was open.
"""


class _FencedFormMixin(LastLoginFormMixin):
    """Rejects a form submission that would overwrite a change made after the page was opened."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        form: Any = self
        if not form.instance._state.adding:
            # Not from `form.initial`, to which a form may add values such as the current time.
            shown = [
                str(form.fields[field.name].prepare_value(field.value_from_object(form.instance)))
                for field in form.instance._meta.concrete_fields
                if field.name in form.fields
                and not (self._shows_last_login and field.name == LAST_LOGIN)
            ]
            form.initial[DIGEST_FIELD] = salted_hmac(
                __name__, repr(shown), algorithm="sha256"
            ).hexdigest()

    def full_clean(self) -> None:
        """Validate the form, and check that the row still has the values that were shown."""
        own: Any = super()
        form: Any = self
        own.full_clean()
        if not form.is_bound or form.instance._state.adding:
            return
        shown = form.cleaned_data.get(DIGEST_FIELD)
        if shown != form.initial[DIGEST_FIELD] or not _lock_if_unchanged(form.instance):
            message = conflict_message(form.instance)
            form.add_error(None, forms.ValidationError(message, code=CONFLICT))


class FencedAdmin:
    """A `ModelAdmin` mixin that lets admin users edit a `FencedModel`, directly or as an inline.

    List it before `ModelAdmin`. A save leaves the row's token unchanged, and a change form is
    rejected if a displayed value has changed since the page was opened.
    """

    def get_form(
        self, request: HttpRequest, obj: Model | None = None, change: bool = False, **kwargs: Any
    ) -> Any:
        """Return the admin's form class.

        For an editable `FencedModel` row, add a hidden field that detects whether the row changed
        after the page was opened.
        """
        own: Any = super()
        if self._edits_fenced_row(request, obj):
            form = kwargs.get("form") or self.form  # type: ignore[attr-defined]
            kwargs["form"] = extend_form(form, _FencedFormMixin, DIGEST_FIELD)
        return own.get_form(request, obj, change=change, **kwargs)

    def get_fieldsets(self, request: HttpRequest, obj: Any = None) -> Any:
        """Return the admin's fieldsets.

        For an editable `FencedModel` row, add the hidden field that detects whether the row changed
        after the page was opened.
        """
        own: Any = super()
        fieldsets = own.get_fieldsets(request, obj)
        if self._edits_fenced_row(request, obj):
            return extend_fieldsets(fieldsets, DIGEST_FIELD)
        return fieldsets

    def _edits_fenced_row(self, request: HttpRequest, obj: Model | None) -> bool:
        # A read-only page would display the hidden field as a labelled row.
        model_admin: Any = self
        return isinstance(obj, FencedModel) and model_admin.has_change_permission(request, obj)

    def save_model(self, request: HttpRequest, obj: Model, form: Any, change: bool) -> None:
        """Save the object without checking its fencing token."""
        _save(obj)

    def save_formset(self, request: HttpRequest, form: Any, formset: Any, change: bool) -> None:
        """Save and delete the inline objects without checking their fencing tokens."""
        for obj in formset.save(commit=False):
            _save(obj)
        with cascading(UNFENCED):
            for obj in formset.deleted_objects:
                _delete(obj)
        formset.save_m2m()

    def delete_model(self, request: HttpRequest, obj: Model) -> None:
        """Delete the object and the rows that cascade from it, without checking fencing tokens."""
        with cascading(UNFENCED):
            _delete(obj)

    def delete_queryset(self, request: HttpRequest, queryset: QuerySet[Model]) -> None:
        """Delete the selected objects, with cascades, without checking fencing tokens."""
        with cascading(UNFENCED):
            if issubclass(queryset.model, FencedModel):
                queryset = queryset.fenced(UNFENCED)  # type: ignore[attr-defined]
            queryset.delete()


def _lock_if_unchanged(obj: Model) -> bool:
    """Lock the object's row until the admin's transaction ends, and return True.

    Return False instead if the row has changed since `obj` was loaded.
    """
    using = router.db_for_write(type(obj), instance=obj)
    try:
        with transaction.atomic(using=using):
            lost_update_check.check([obj], using, lost_update_check.written_fields(obj), TOKEN_MAX)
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
