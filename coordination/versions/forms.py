"""Forms that remember the row's version at render time, and reject a save over a newer version."""

from datetime import UTC, datetime
from typing import Any

from django import forms
from django.core import signing
from django.core.exceptions import NON_FIELD_ERRORS, ImproperlyConfigured
from django.db import router, transaction
from django.db.models import QuerySet
from django.forms.formsets import DELETION_FIELD_NAME
from django.http import HttpResponse

from coordination.base.guarded_models.displayed_state_field import (
    CONFLICT,
    DisplayedStateField,
    conflict_message,
    extend_form,
)
from coordination.base.guarded_models.last_login_form import LastLoginFormMixin
from coordination.base.guarded_models.last_read_state import is_versioned
from coordination.exceptions import ConflictError
from coordination.versions.client.version_check import FIELD

VERSION_FIELD = "concord_version"
"""The name of the hidden form field that carries the row's version at render time."""


class VersionedFormMixin(LastLoginFormMixin):
    """A `ModelForm` mixin that rejects a submission if the row changed after the form was rendered.

    List it before `ModelForm`. The error is a non-field error with the code "conflict". The
    template must render the form's hidden fields.
    """

    instance: Any
    fields: dict[str, forms.Field]
    initial: Any
    cleaned_data: dict[str, Any]

    def __init_subclass__(cls, **kwargs: Any) -> None:
        super().__init_subclass__(**kwargs)
        order = cls.__mro__
        if forms.BaseForm in order[: order.index(VersionedFormMixin)]:
            raise TypeError(
                f"{cls.__name__} lists VersionedFormMixin after its form class, where it has no "
                "effect. Put the mixin first."
            )

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        if not is_versioned(self.instance):
            raise ImproperlyConfigured(
                f"{type(self).__name__} uses VersionedFormMixin, but {self.instance._meta.label} "
                "has no version. Make the model a subclass of VersionedModel, or remove the mixin."
            )
        self._pk = self.instance.pk  # validation changes an editable primary key
        self.fields[VERSION_FIELD] = DisplayedStateField()
        if not self.instance._state.adding:
            shown = {"version": self.instance.version, "at": datetime.now(UTC).timestamp()}
            self.initial[VERSION_FIELD] = signing.dumps(shown, salt=self._salt())

    def full_clean(self) -> None:
        """Validate the form.

        Add a conflict error if the row's version has changed since the form was rendered.
        """
        form: Any = self
        own: Any = super()
        # Not in clean(): a subclass that overrides it without super() would lose the check.
        own.full_clean()
        if not form.is_bound or self.instance._state.adding:
            return
        if form.empty_permitted and not form.has_changed():
            return
        shown = self._displayed_state()
        if shown is None:
            self._add_conflict(
                "The form does not include a valid version. Open the page again and repeat your "
                "changes."
            )
        elif not shown["version"] == self.instance.version == self._stored_version():
            self._add_conflict(self.conflict_message(datetime.fromtimestamp(shown["at"], UTC)))

    def save(self, commit: bool = True) -> Any:
        """Save the form. Raises ConflictError if the row was changed after the form was validated.

        The form then has the conflict among its errors, and can be rendered again.
        """
        own: Any = super()
        try:
            return own.save(commit=commit)
        except ConflictError:
            self.add_conflict_error()
            raise

    save.alters_data = True  # type: ignore[attr-defined]

    def add_conflict_error(self) -> None:
        """Add the error that says the row has changed, unless the form already has it."""
        form: Any = self
        if not form.has_error(NON_FIELD_ERRORS, CONFLICT):
            self._add_conflict(self.conflict_message(datetime.now(UTC)))

    def conflict_message(self, opened_at: datetime) -> str:
        """Return the error text for a row that has changed since the form's rendering at
        `opened_at`.
        """
        return conflict_message(self.instance)

    def _add_conflict(self, message: str) -> None:
        form: Any = self
        form.add_error(None, forms.ValidationError(message, code=CONFLICT))
        # A formset ignores the errors of a form that is marked for deletion, and deletes the row.
        if DELETION_FIELD_NAME in self.cleaned_data:
            self.cleaned_data[DELETION_FIELD_NAME] = False

    def _displayed_state(self) -> dict[str, Any] | None:
        try:
            shown: dict[str, Any] = signing.loads(
                self.cleaned_data.get(VERSION_FIELD) or "", salt=self._salt()
            )
        except signing.BadSignature:
            return None
        return shown

    def _stored_version(self) -> int | None:
        """Return the row's version in the primary database, since a replica may lag."""
        using = router.db_for_write(type(self.instance), instance=self.instance)
        if using == self.instance._state.db:
            return int(self.instance.version)
        rows: QuerySet[Any] = QuerySet(type(self.instance), using=using)
        return rows.filter(pk=self._pk).values_list(FIELD, flat=True).first()

    def _salt(self) -> str:
        return f"coordination.versions:{self.instance._meta.label_lower}:{self._pk}"


class VersionedUpdateMixin:
    """An `UpdateView` mixin that shows a concurrent edit as a form error.

    List it before `UpdateView`.
    """

    def get_form_class(self) -> Any:
        """Return the view's form class with `VersionedFormMixin`."""
        own: Any = super()
        return extend_form(own.get_form_class(), VersionedFormMixin, VERSION_FIELD)

    def form_valid(self, form: Any) -> HttpResponse:
        """Save the form, or render it again if the row was changed after it was validated."""
        own: Any = super()
        view: Any = self
        using = router.db_for_write(type(form.instance), instance=form.instance)
        try:
            with transaction.atomic(using=using):
                response: HttpResponse = own.form_valid(form)
        except ConflictError:
            form.add_conflict_error()
            response = view.form_invalid(form)
        return response
