"""Shared steps of action views: check the permission, validate the form, record refusals, and
redirect with a message.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import wraps
from http import HTTPStatus
from typing import Any

from django.contrib import messages
from django.core.exceptions import BadRequest, PermissionDenied
from django.http import Http404, HttpRequest, HttpResponse, HttpResponseRedirect
from django.utils.text import format_lazy
from django.utils.translation import gettext_lazy as _
from django.views.decorators.http import require_POST

from coordination.base.admin import result_messages
from coordination.base.admin.access import refusal_cause, request_origin
from coordination.base.admin.operator_actions import (
    ActionAttempt,
    ActionInputError,
    OperatorAction,
    confirmation_text,
)
from coordination.base.admin.reasons import REASON_LENGTH_MAX, REASON_LENGTH_MIN
from coordination.exceptions import CoordinationError
from coordination.security.audit.actions import Action
from coordination.security.audit.results import ActionResult
from coordination.translatable import Text

from .permissions import ViewFunction, sign_in_required, viewing_refusal

ActionTarget = Callable[..., tuple[str, str]]
"""Returns the audit log's `object` and `name`, given the request and the route's arguments."""
AfterAction = Callable[[ActionAttempt, ActionResult], None]
"""Makes the next page show an action's effect, which the observer may not have recorded yet."""


def check_form(action: OperatorAction, attempt: ActionAttempt) -> None:
    """Raise ActionInputError unless the action's input, confirmation and reason are valid."""
    expected = action.expected(attempt)
    if action.confirm is not None:
        text = confirmation_text(action.confirm(attempt, expected))
        if attempt.form.get("confirm", "").strip() != text:
            raise ActionInputError(format_lazy(_("Type {text} to confirm."), text=text))
    if action.needs_reason and not REASON_LENGTH_MIN <= len(attempt.reason) <= REASON_LENGTH_MAX:
        message = _("Enter a reason of {minimum} to {maximum} characters.")
        raise ActionInputError(
            format_lazy(message, minimum=REASON_LENGTH_MIN, maximum=REASON_LENGTH_MAX)
        )


def refuse(attempt: ActionAttempt, url: str, cause: Text | Exception) -> HttpResponse:
    """Record the action as rejected in the audit log, and show `cause` on the page at `url`."""
    attempt.record_refusal(cause)
    return redirect_with_error(attempt.request, url, str(cause))


def run_action(
    action: OperatorAction, attempt: ActionAttempt, url: str, after: AfterAction | None = None
) -> HttpResponse:
    """Validate the form, run the action, and redirect to `url` with the result or the error."""
    try:
        check_form(action, attempt)
        result = action.run(attempt)
        if after is not None:
            after(attempt, result)
    except ActionInputError as error:
        return refuse(attempt, url, error.args[0])
    except CoordinationError as error:
        result = result_messages.failed(error)
    messages.add_message(attempt.request, result_messages.message_level(result), str(result.text))
    return _see_other(url)


@dataclass(frozen=True, slots=True)
class ActionPage:
    """The page of one kind of object, to which the actions on such an object return."""

    target: ActionTarget
    url: Callable[[ActionAttempt], str]
    after: AfterAction | None = None
    record: Callable[[ActionAttempt], object] | None = None
    """Returns the object's record, if the actions need it. Raises Http404."""

    def view(self, action: OperatorAction) -> ViewFunction[...]:
        """Return the POST view of an action."""

        @action_view(action.audited_as, self.target)
        def view(request: HttpRequest, attempt: ActionAttempt, **route: str) -> HttpResponse:
            if self.record is not None:
                attempt = replace(attempt, record=self.record(attempt))
            return run_action(action, attempt, self.url(attempt), self.after)

        return view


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
                form=request.POST.dict(),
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


def redirect_with_error(request: HttpRequest, url: str, text: str) -> HttpResponse:
    """Redirect to `url` and display `text` there as an error message."""
    messages.error(request, text)
    return _see_other(url)


def _see_other(url: str) -> HttpResponse:
    response = HttpResponseRedirect(url)
    response.status_code = HTTPStatus.SEE_OTHER
    return response
