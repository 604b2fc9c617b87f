"""The hidden form field that records the row's state at render time, to detect concurrent edits."""

from typing import Any

from django import forms
from django.utils.translation import gettext

CONFLICT = "conflict"
"""The code of the form error for a row that was changed after the form was rendered."""


class DisplayedStateField(forms.CharField):
    """A hidden field that holds the row's version or digest from when the form was rendered."""

    def __init__(self) -> None:
        super().__init__(required=False, widget=forms.HiddenInput)

    def has_changed(self, initial: Any, data: Any) -> bool:
        """Return False, so that a formset does not save the rows that the user left alone."""
        return False


def extend_form(form: Any, mixin: type, field_name: str) -> Any:
    """Return a subclass of the ModelForm `form` that can detect concurrent edits.

    The subclass inherits from `mixin` and adds a hidden `DisplayedStateField` named `field_name`.
    """
    bases = (form,) if issubclass(form, mixin) else (mixin, form)
    # Through the metaclass of forms, which collects the field.
    return type(form)(
        form.__name__, bases, {field_name: DisplayedStateField(), "__module__": __name__}
    )


def extend_fieldsets(fieldsets: Any, field_name: str) -> list[Any]:
    """Return a ModelAdmin's fieldsets with the hidden field `field_name` added to the last one."""
    sets = [(title, dict(options)) for title, options in fieldsets]
    if sets and not any(field_name in options["fields"] for _, options in sets):
        options = sets[-1][1]
        options["fields"] = [*options["fields"], field_name]
    return sets


def conflict_message(instance: Any) -> str:
    """Return the form error to show when the row was changed after the form was opened."""
    return gettext(
        "Nothing was saved: this {name} was changed after you opened the page. Open the page again "
        "and repeat your changes."
    ).format(name=instance._meta.verbose_name)
