"""Shared steps of action views: check the permission, validate the form, redirect with a
message.
"""

from __future__ import annotations

from collections.abc import Callable
from http import HTTPStatus

from django.contrib import messages
from django.core.exceptions import PermissionDenied
from django.http import HttpRequest, HttpResponse, HttpResponseRedirect
from django.utils.translation import gettext as _

from coordination.admin_base.actors import username
from coordination.admin_base.error_messages import describe_error
from coordination.admin_base.reasons import REASON_LENGTH_MAX, REASON_LENGTH_MIN
from coordination.exceptions import CoordinationError

from .permissions import ActionPermission, missing_permission


def authorize(request: HttpRequest, permission: ActionPermission) -> str:
    """Check the permission, and return the user name to record with the action.

    Raises:
        PermissionDenied: The user may not perform the action.
    """
    if not permission.is_granted_to(request.user):
        raise PermissionDenied(missing_permission(permission.permission))
    return username(request.user)


def disabled_reason(request: HttpRequest, permission: ActionPermission, otherwise: str = "") -> str:
    """Return why an action's button is disabled: a missing permission, or else `otherwise`."""
    if permission.is_granted_to(request.user):
        return otherwise
    return _("You need the permission {permission}").format(permission=permission.permission)


def posted_reason(request: HttpRequest) -> str:
    """Return the reason that the operator entered."""
    return request.POST.get("reason", "").strip()


def form_error(request: HttpRequest, *, confirm: str | None = None) -> str:
    """Return the validation error of the posted form, or an empty string if the form is valid.

    Args:
        confirm: The text that the operator must type to confirm, if any.
    """
    if confirm is not None and request.POST.get("confirm", "").strip() != confirm:
        return _("Type {text} to confirm.").format(text=confirm)
    if REASON_LENGTH_MIN <= len(posted_reason(request)) <= REASON_LENGTH_MAX:
        return ""
    return _("Enter a reason of {minimum} to {maximum} characters.").format(
        minimum=REASON_LENGTH_MIN, maximum=REASON_LENGTH_MAX
    )


def run_action(
    request: HttpRequest,
    url: str,
    action: Callable[[], str],
    *,
    needs_reason: bool = True,
    confirm: str | None = None,
) -> HttpResponse:
    """Validate the form, run the action, and redirect to `url` with the result or the error.

    Args:
        needs_reason: Whether the operator must give a reason.
        confirm: The text that the operator must type to confirm, if any.
    """
    if needs_reason and (message := form_error(request, confirm=confirm)):
        return redirect_with_message(request, url, message, failed=True)
    try:
        return redirect_with_message(request, url, action())
    except CoordinationError as error:
        return redirect_with_message(request, url, describe_error(error), failed=True)


def redirect_with_message(
    request: HttpRequest, url: str, text: str, *, failed: bool = False
) -> HttpResponse:
    """Redirect to `url` and display `text` there as a success or error message."""
    (messages.error if failed else messages.success)(request, text)
    response = HttpResponseRedirect(url)
    response.status_code = HTTPStatus.SEE_OTHER
    return response
