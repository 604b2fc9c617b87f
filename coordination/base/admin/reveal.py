"""Reveals masked values to an operator who has the permission, and records each request."""

from __future__ import annotations

import copy
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, Final

from django.contrib import admin, messages
from django.contrib.admin.utils import flatten_fieldsets, unquote
from django.core.exceptions import PermissionDenied
from django.http import HttpRequest, HttpResponse, HttpResponseRedirect
from django.utils.html import format_html
from django.utils.translation import gettext, gettext_lazy

from coordination.base.admin.access import RequestedAction, refusal_cause, request_origin
from coordination.base.admin.columns import AdminColumns, unmasked_value
from coordination.base.admin.reasons import REASON_LENGTH_MAX, REASON_LENGTH_MIN
from coordination.exceptions import CoordinationError, InvalidArgument
from coordination.security import failures
from coordination.security.audit.actions import Action
from coordination.security.audit.results import ONE_CHANGE
from coordination.translatable import Text

if TYPE_CHECKING:
    _Base = admin.ModelAdmin[Any]
else:
    _Base = object

_REVEAL_FIELD: Final = "_reveal"
_REVEALED: Final = "_concord_revealed"
"""The attribute of a request whose page may show unmasked values."""


def reveal_refusal(user: Any) -> Text:
    """Return why `user` may not see masked values, or an empty string if the user may."""
    return refusal_cause(user, Action.VIEW_PAYLOAD)


@contextmanager
def audited_reveal(
    request: HttpRequest, entry_point: str, *, kind: str, name: str, default_reason: str = ""
) -> Iterator[None]:
    """Record in the audit log that the block reads the unmasked values of an object.

    Raises:
        PermissionDenied: the user lacks the permission. The refusal is recorded.
        CoordinationError: the posted reason is invalid, or the audit log is unavailable.
    """
    from coordination.security.audit.api import (
        intervention,  # the admin imports this module at start-up
    )

    asked = RequestedAction(request=request, action=Action.VIEW_PAYLOAD, object=kind, name=name)
    reason = asked.reason or default_reason
    with request_origin(entry_point, request):
        if cause := reveal_refusal(request.user):
            asked.record_refusal(cause)
            raise PermissionDenied(cause)
        with intervention(
            asked.action, object=kind, name=name, actor=asked.actor, reason=reason
        ) as record:
            if not REASON_LENGTH_MIN <= len(reason) <= REASON_LENGTH_MAX:
                message = gettext("Enter a reason of {minimum} to {maximum} characters.")
                raise InvalidArgument(
                    message.format(minimum=REASON_LENGTH_MIN, maximum=REASON_LENGTH_MAX)
                )
            yield
            record.counts = ONE_CHANGE


class RevealMixin(_Base):
    """Adds a section to a row's admin page, in which the operator reveals its masked values."""

    def change_view(
        self, request: HttpRequest, object_id: str, *args: Any, **kwargs: Any
    ) -> HttpResponse:
        if request.method != "POST" or _REVEAL_FIELD not in request.POST:
            return super().change_view(request, object_id, *args, **kwargs)
        # Django would treat the POST as an edit of the row.
        page_request = copy.copy(request)
        page_request.method = "GET"
        setattr(page_request, _REVEALED, True)
        kind, name = str(self.opts.model_name), unquote(object_id)
        try:
            with audited_reveal(request, "admin", kind=kind, name=name):
                return super().change_view(page_request, object_id, *args, **kwargs)
        except CoordinationError as error:
            self.message_user(request, str(error), messages.ERROR)
            return HttpResponseRedirect(request.get_full_path())

    def failure_key(self, row: Any) -> tuple[str, ...]:
        """Return the arguments with which `failures.recent` finds the row's tracebacks, if any."""
        return ()

    def get_fieldsets(self, request: HttpRequest, obj: Any = None) -> Any:
        fieldsets = super().get_fieldsets(request, obj)
        if obj is not None and (key := self.failure_key(obj)):
            fieldsets = (*fieldsets, *map(_failure_section, failures.recent(*key)))
        columns: list[Any] = [] if obj is None else flatten_fieldsets(fieldsets)
        unmasked = [
            _constant_field(f"unmasked_{column.__name__}", column.short_description, value)
            for column in columns
            if (value := unmasked_value(column, obj)) is not None
        ]
        if not unmasked:
            return fieldsets
        if getattr(request, _REVEALED, False):
            return ((gettext("Revealed values"), {"fields": unmasked}), *fieldsets)
        control = _constant_field("reveal", gettext_lazy("reveal"), _reveal_control(request))
        return (*fieldsets, (gettext("Masked values"), {"fields": (control,)}))


def _failure_section(failure: Any) -> Any:
    attempt = gettext("Attempt %(number)s") % {"number": failure.attempt}
    text = failure.texts["traceback"] or failure.texts["error"]
    columns = AdminColumns(
        {"traceback": gettext("traceback")}, readers={"traceback": lambda _: text}
    )
    title = " · ".join(filter(None, (failure.step, attempt, failure.worker)))
    return columns.fieldset(title, "traceback")


def _constant_field(name: str, title: Text, value: Text) -> Any:
    @admin.display(description=title)
    def field(_row: Any) -> Text:
        return value

    field.__name__ = name
    return field


def _reveal_control(request: HttpRequest) -> Text:
    """Return the reason field and "Reveal values" button, or why the user may not use them.

    They need no `<form>` of their own, because they are inside the admin's change form.
    """
    return reveal_refusal(request.user) or format_html(
        '<input class="vTextField" name="reason" required minlength="{0}" maxlength="{1}" '
        'autocomplete="off" placeholder="{2}" aria-label="{2}"> '
        '<input type="submit" name="{3}" value="{4}">',
        REASON_LENGTH_MIN,
        REASON_LENGTH_MAX,
        gettext("Reason"),
        _REVEAL_FIELD,
        gettext("Reveal values"),
    )
