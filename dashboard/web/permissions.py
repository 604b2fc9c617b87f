"""Permissions for viewing the dashboard and for its actions, checked on every request."""

from __future__ import annotations

from collections.abc import Callable, Collection
from dataclasses import dataclass
from functools import wraps
from http import HTTPStatus
from typing import Any, Concatenate, Final, ParamSpec

from django.conf import settings
from django.contrib.auth import get_backends, get_user_model
from django.contrib.auth.decorators import login_required
from django.core.exceptions import PermissionDenied
from django.http import HttpRequest, HttpResponseBase
from django.shortcuts import resolve_url
from django.utils.translation import gettext as _
from django.views.decorators.cache import never_cache

from coordination.connections.django_db import tenants

from ..package import reverse_page
from .rendering import render_template

VIEW_PERMISSION: Final = "coordination.view_transactionrecord"

_Params = ParamSpec("_Params")
ViewFunction = Callable[Concatenate[HttpRequest, _Params], HttpResponseBase]


def can_view(user: Any) -> bool:
    """Return whether `user` may view the dashboard."""
    if tenants.current():
        return False  # the records cover all tenants
    return bool(user.is_authenticated and user.is_active and user.has_perm(VIEW_PERMISSION))


def filter_viewers(users: Collection[Any]) -> list[Any]:
    """Return the users who may view the dashboard.

    If the project uses Django's default permission checks, one query finds the users who have the
    permission. The remaining users are checked one by one, because another authentication backend
    may grant it.
    """
    granted: set[Any] = set()
    if not tenants.current() and (backend := _default_permission_backend()) is not None:
        holders = backend.with_perm(VIEW_PERMISSION, is_active=None)
        granted = set(
            holders.filter(pk__in=[each.pk for each in users]).values_list("pk", flat=True)
        )
    return [user for user in users if (user.pk in granted and user.is_active) or can_view(user)]


def _default_permission_backend() -> Any:
    """Return the first authentication backend if it uses Django's default permission checks.

    Return None if that backend or the user model overrides them.
    """
    # These import models, which fails in a project that has not installed `django.contrib.auth`.
    from django.contrib.auth.backends import ModelBackend
    from django.contrib.auth.models import PermissionsMixin

    backend = get_backends()[0]
    is_default = getattr(get_user_model(), "has_perm", None) is PermissionsMixin.has_perm and all(
        getattr(type(backend), name, None) is getattr(ModelBackend, name)
        for name in vars(ModelBackend)
        if "perm" in name
    )
    return backend if is_default else None


@dataclass(frozen=True, slots=True)
class ActionPermission:
    """The Django permission that an action requires, in addition to the view permission."""

    permission: str

    def is_granted_to(self, user: Any) -> bool:
        """Return whether `user` has both this permission and the view permission."""
        return bool(can_view(user) and user.has_perm(self.permission))


CAN_RESOLVE: Final = ActionPermission("coordination.resolve_transaction")
"""Retry and resolve transactions, and acknowledge violations."""
# Records are read-only, so their change and delete permissions control the actions on the
# primitives themselves.
CAN_REQUEST_RELEASE: Final = ActionPermission("coordination.change_lockrecord")
"""Ask the holders of a lock to release it."""
CAN_FORCE_RELEASE: Final = ActionPermission("coordination.delete_lockrecord")
"""Force the release of a lock."""
CAN_ADJUST: Final = ActionPermission("coordination.change_counterrecord")
"""Add an amount to a counter."""
CAN_RESET: Final = ActionPermission("coordination.delete_counterrecord")
"""Reset a counter to its initial value."""
CAN_MANAGE_QUEUES: Final = ActionPermission("coordination.change_queuerecord")
"""Pause and resume queues, and move or redrive their messages."""
CAN_PURGE: Final = ActionPermission("coordination.delete_queuerecord")
"""Delete messages from queues."""

CAN_MANAGE_CACHES: Final = ActionPermission("coordination.change_cacherecord")
"""Invalidate and flush caches, migrate their keys and drain their nodes."""


def allowed_actions(user: Any) -> dict[str, bool]:
    """Return the actions that `user` may perform, keyed by the names that the scripts use."""
    permissions = {
        "resolve": CAN_RESOLVE,
        "ask": CAN_REQUEST_RELEASE,
        "force": CAN_FORCE_RELEASE,
        "adjust": CAN_ADJUST,
        "reset": CAN_RESET,
        "pause": CAN_MANAGE_QUEUES,
        "purge": CAN_PURGE,
        "invalidate": CAN_MANAGE_CACHES,
    }
    return {action: permission.is_granted_to(user) for action, permission in permissions.items()}


def missing_permission(permission: str) -> str:
    """Return the message for a user who lacks `permission`."""
    return _("You need the permission {permission}.").format(permission=permission)


def get_login_url() -> str:
    """Return the URL of the login page: `LOGIN_URL` if the project sets it, or the
    dashboard's own.
    """
    if settings.is_overridden("LOGIN_URL"):
        return resolve_url(settings.LOGIN_URL)
    return reverse_page("login")


def viewer_required(view: ViewFunction[_Params]) -> ViewFunction[_Params]:
    """Decorate a view to require the view permission and to disable caching.

    Anonymous users are redirected to the login page. Users without the permission get a 403
    response.
    """

    @wraps(view)
    def guarded(
        request: HttpRequest, /, *args: _Params.args, **kwargs: _Params.kwargs
    ) -> HttpResponseBase:
        if not request.user.is_authenticated:
            return login_required(view, login_url=get_login_url())(request, *args, **kwargs)
        try:
            if tenants.current():
                raise PermissionDenied(
                    _("The dashboard shows data of all tenants. Open it in the public schema.")
                )
            if not can_view(request.user):
                raise PermissionDenied(missing_permission(VIEW_PERMISSION))
            return view(request, *args, **kwargs)
        except PermissionDenied as error:
            # Render our own page, because Django's default 403 page does not name the missing
            # permission.
            context = {"exception": error}
            return render_template(request, "refused.html", context, status=HTTPStatus.FORBIDDEN)

    return never_cache(guarded)
