"""Shared steps of action views: check the permission, validate the form, record refusals, and
redirect with a message.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import wraps
from http import HTTPStatus
from typing import Any

from django.contrib import messages
from django.core.exceptions import BadRequest, PermissionDenied
from django.http import Http404, HttpRequest, HttpResponse, HttpResponseRedirect
from django.utils.text import format_lazy
from django.utils.translation import gettext_lazy as _
from django.views.decorators.http import require_POST

from coordination.admin_base.access import RequestedAction, refusal_cause, request_origin
from coordination.admin_base.error_messages import describe_error
from coordination.admin_base.reasons import REASON_LENGTH_MAX, REASON_LENGTH_MIN
from coordination.audit.actions import Action
from coordination.exceptions import CoordinationError
from coordination.translatable import Text

from .permissions import ViewFunction, sign_in_required, viewing_refusal

ActionTarget = Callable[..., tuple[str, str]]
"""Returns the audit log's `object` and `name`, given the request and the route's arguments."""


class ActionAttempt(RequestedAction):
    """An operator's request to perform a dashboard action, such as purging a queue.

    A view receives it after the permission check, but before the posted form is validated.
    """

    def form_error(self, *, confirm: str | None = None) -> Text:
        """Return the validation error of the posted form, or an empty string if it is valid.

        Args:
            confirm: The text that the operator must type to confirm, if any.
        """
        if confirm is not None and self.request.POST.get("confirm", "").strip() != confirm:
            return format_lazy(_("Type {text} to confirm."), text=confirm)
        if REASON_LENGTH_MIN <= len(self.reason) <= REASON_LENGTH_MAX:
            return ""
        message = _("Enter a reason of {minimum} to {maximum} characters.")
        return format_lazy(message, minimum=REASON_LENGTH_MIN, maximum=REASON_LENGTH_MAX)

    def refuse(self, url: str, cause: Text | Exception) -> HttpResponse:
        """Record the action as rejected in the audit log, and redirect to `url`.

        That page shows `cause` as an error message.
        """
        self.record_refusal(cause)
        return redirect_with_message(self.request, url, str(cause), failed=True)

    def run(
        self,
        url: str,
        perform: Callable[[], str],
        *,
        needs_reason: bool = True,
        confirm: str | None = None,
    ) -> HttpResponse:
        """Validate the form, run the action, and redirect to `url` with the result or the error.

        Args:
            needs_reason: Whether the operator must give a reason.
            confirm: The text that the operator must type to confirm, if any.
        """
        if needs_reason and (message := self.form_error(confirm=confirm)):
            return self.refuse(url, message)
        try:
            return redirect_with_message(self.request, url, perform())
        except CoordinationError as error:
            return redirect_with_message(self.request, url, describe_error(error), failed=True)


def action_view(
    action: Action | Callable[[HttpRequest], Action], target: ActionTarget
) -> Callable[[Callable[..., HttpResponse]], ViewFunction[...]]:
    """Decorate a POST view so that it runs only if the user may perform `action`.

    `action` may be a function that picks the action from the request. The view receives an
    `ActionAttempt` as its second argument. `target` returns the kind and name of the object to act
    on, which the audit log records if a signed-in user's request is rejected.
    """

    def decorate(view: Callable[..., HttpResponse]) -> ViewFunction[...]:
        @wraps(view)
        def guarded(request: HttpRequest, /, **route: Any) -> HttpResponse:
            kind, name = target(request, **route)
            attempt = ActionAttempt(
                request=request,
                action=action if isinstance(action, Action) else action(request),
                object=kind,
                name=name,
                details={
                    key: route[key] for key in ("store", "kind", "message_id") if key in route
                },
            )
            user = request.user
            with request_origin("dashboard", request):
                if cause := viewing_refusal(user) or refusal_cause(user, attempt.action):
                    attempt.record_refusal(cause)
                    raise PermissionDenied(cause)
                try:
                    return view(request, attempt, **route)
                except (Http404, BadRequest) as error:
                    attempt.record_refusal(error)
                    raise

        return require_POST(sign_in_required(guarded))

    return decorate


def named(kind: str, argument: str = "name") -> ActionTarget:
    """Return a `target` function for `action_view` that reads the object's name from the URL.

    The name is the path argument or query parameter called `argument`.
    """
    return lambda request, **route: (kind, route.get(argument) or request.GET.get(argument, ""))


def selected(kind: str) -> ActionTarget:
    """Return a `target` function for `action_view` that reads the selected rows' posted ids."""
    return lambda request: (kind, ", ".join(request.POST.getlist("id")))


def disabled_reason(request: HttpRequest, action: Action, otherwise: str = "") -> str:
    """Return the text that explains why an action's button is disabled.

    If neither the READ_ONLY setting nor a missing permission forbids the action, return
    `otherwise`.
    """
    return str(refusal_cause(request.user, action)) or otherwise


def redirect_with_message(
    request: HttpRequest, url: str, text: str, *, failed: bool = False
) -> HttpResponse:
    """Redirect to `url` and display `text` there as a success or error message."""
    (messages.error if failed else messages.success)(request, text)
    response = HttpResponseRedirect(url)
    response.status_code = HTTPStatus.SEE_OTHER
    return response
