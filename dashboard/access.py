"""Who may see the dashboard and who may act: permissions, checked on the server each time."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import wraps
from http import HTTPStatus
from typing import Any, Concatenate, Final, ParamSpec

from django.conf import settings
from django.contrib.auth.decorators import login_required
from django.core.exceptions import PermissionDenied
from django.http import HttpRequest, HttpResponseBase
from django.shortcuts import render, resolve_url
from django.urls import reverse
from django.views.decorators.cache import never_cache

from coordination.connections import tenants

VIEW: Final = "coordination.view_transactionrecord"

_Rest = ParamSpec("_Rest")
View = Callable[Concatenate[HttpRequest, _Rest], HttpResponseBase]


def may_view(user: Any) -> bool:
    """Whether `user` may see transactions, locks, events and verdicts."""
    if tenants.current():
        return False  # they are those of all tenants
    return bool(user.is_authenticated and user.is_active and user.has_perm(VIEW))


@dataclass(frozen=True, slots=True)
class Right:
    """To do something; who may not even look has none."""

    permission: str

    def of(self, user: Any) -> bool:
        """Whether `user` has it."""
        return bool(may_view(user) and user.has_perm(self.permission))


RESOLVE: Final = Right("coordination.resolve_transaction")
"""To retry and resolve transactions, and to acknowledge violations."""
# Records are nobody's to edit, so these say what may be done to the locks themselves.
ASK: Final = Right("coordination.change_lockrecord")
"""To ask the holders of a lock to give it back."""
FORCE: Final = Right("coordination.delete_lockrecord")
"""To take a lock away from its holders."""
ADJUST: Final = Right("coordination.change_counterrecord")
"""To add to a counter by hand."""
RESET: Final = Right("coordination.delete_counterrecord")
"""To write a counter's initial value."""
PAUSE: Final = Right("coordination.change_queuerecord")
"""To pause and resume queues, and to move or redrive what is in them."""
PURGE: Final = Right("coordination.delete_queuerecord")
"""To throw messages of queues away."""

INVALIDATE: Final = Right("coordination.change_cacherecord")
"""To remove values from caches by hand, to flush them, to give their keys to other nodes."""


def rights(user: Any) -> dict[str, bool]:
    """What `user` may do, as pages and sockets say it to scripts."""
    every = {
        "resolve": RESOLVE,
        "ask": ASK,
        "force": FORCE,
        "adjust": ADJUST,
        "reset": RESET,
        "pause": PAUSE,
        "purge": PURGE,
        "invalidate": INVALIDATE,
    }
    return {word: right.of(user) for word, right in every.items()}


def sign_in() -> str:
    """The address where strangers sign in: the project's own, where its settings name one."""
    if settings.is_overridden("LOGIN_URL"):
        return resolve_url(settings.LOGIN_URL)
    return reverse("dashboard:login")


def viewer_required(view: View[_Rest]) -> View[_Rest]:
    """Send strangers to the login page, refuse (403) who lacks the permission; never cached."""

    @wraps(view)
    def guarded(
        request: HttpRequest, /, *args: _Rest.args, **kwargs: _Rest.kwargs
    ) -> HttpResponseBase:
        if not request.user.is_authenticated:
            return login_required(view, login_url=sign_in())(request, *args, **kwargs)
        try:
            if tenants.current():
                raise PermissionDenied("This shows all tenants: open it in the public schema.")
            if not may_view(request.user):
                raise PermissionDenied(f"This needs the permission {VIEW}.")
            return view(request, *args, **kwargs)
        except PermissionDenied as refusal:
            # A page of our own: Django's, which most projects have, does not say what is missing.
            context = {"exception": refusal}
            return render(request, "dashboard/refused.html", context, status=HTTPStatus.FORBIDDEN)

    return never_cache(guarded)
