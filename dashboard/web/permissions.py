"""Permissions for viewing the dashboard and for its actions, checked on every request."""

from __future__ import annotations

from collections.abc import Callable
from functools import wraps
from http import HTTPStatus
from typing import Any, Concatenate, Final

from django.contrib.auth import get_backends, get_user_model
from django.core.exceptions import PermissionDenied
from django.db.models import Exists, OuterRef, QuerySet
from django.http import HttpRequest, HttpResponseBase
from django.utils.translation import gettext_lazy as _
from django.views.decorators.cache import never_cache

from coordination.base.admin.access import missing_permission, refusal_cause
from coordination.base.admin.interrupted_actions import deliver_notice
from coordination.connections.django_db import tenants
from coordination.security.audit.actions import Action
from coordination.security.audit.permissions import VIEW_DASHBOARD, VIEW_OUTSIDE_ADMIN, may_view
from coordination.translatable import Text

from .login_redirects import ask_to_sign_in
from .rendering import render_template

VIEW_PERMISSION: Final = str(VIEW_DASHBOARD)

type ViewFunction[**Params] = Callable[Concatenate[HttpRequest, Params], HttpResponseBase]


def viewing_refusal(user: Any) -> Text:
    """Return why `user` may not view the dashboard, or an empty string if the user may."""
    if tenants.current():
        return _("The dashboard shows data of all tenants. Open it in the public schema.")
    is_granted = getattr(user, "concord_may_view", False)  # see `with_view_permission()`
    if user.is_authenticated and user.is_active and (is_granted or may_view(user, VIEW_DASHBOARD)):
        return ""
    return missing_permission(VIEW_DASHBOARD)


def can_view(user: Any) -> bool:
    """Return whether `user` may view the dashboard."""
    return not viewing_refusal(user)


def with_view_permission(users: QuerySet[Any]) -> QuerySet[Any]:
    """Annotate `users`, so that `can_view()` needs no query for those who have the permission.

    This applies if the project uses Django's default permission checks. The remaining users are
    checked one by one, because another authentication backend may grant the permission.
    """
    if (backend := _default_permission_backend()) is None:
        return users
    everywhere, outside_admin = (
        Exists(backend.with_perm(str(permission), is_active=None).filter(pk=OuterRef("pk")))
        for permission in (VIEW_DASHBOARD, VIEW_OUTSIDE_ADMIN)
    )
    annotated: QuerySet[Any] = users.annotate(concord_may_view=everywhere | outside_admin)
    return annotated


def _default_permission_backend() -> Any:
    """Return the first authentication backend if it uses Django's default permission checks.

    Return None if that backend or the user model overrides them. Backends that check no
    permissions, such as a login throttle, are skipped.
    """
    # These import models, which fails in a project that has not installed `django.contrib.auth`.
    from django.contrib.auth.backends import ModelBackend
    from django.contrib.auth.models import PermissionsMixin

    backend = next((each for each in get_backends() if hasattr(each, "has_perm")), None)
    is_default = getattr(get_user_model(), "has_perm", None) is PermissionsMixin.has_perm and all(
        getattr(type(backend), name, None) is getattr(ModelBackend, name)
        for name in vars(ModelBackend)
        if "perm" in name
    )
    return backend if is_default else None


def may(user: Any, action: Action) -> bool:
    """Return whether a viewer may perform `action` now."""
    return not refusal_cause(user, action)


def allowed_actions(user: Any) -> dict[str, bool]:
    """Return whether `user` may perform each action, keyed by the action's name in JavaScript."""
    actions = {
        "resolve": Action.RESOLVE_TRANSACTION,
        "retry": Action.RETRY_TRANSACTION,
        "ask": Action.REVOKE_LOCK,
        "force": Action.FORCE_RELEASE_LOCK,
        "bulk": Action.STOP_BULK,
    }
    return {name: may(user, action) for name, action in actions.items()}


def sign_in_required[**Params](view: ViewFunction[Params]) -> ViewFunction[Params]:
    """Decorate a view to redirect anonymous users to the login page, and to disable caching.

    If the view raises PermissionDenied, the user gets a 403 page with its message.
    """

    @wraps(view)
    def guarded(
        request: HttpRequest, /, *args: Params.args, **kwargs: Params.kwargs
    ) -> HttpResponseBase:
        if not request.user.is_authenticated:
            return ask_to_sign_in(request)
        try:
            return deliver_notice(request) or view(request, *args, **kwargs)
        except PermissionDenied as error:
            # Render our own page, because Django's default 403 page does not name the missing
            # permission.
            context = {"exception": error}
            return render_template(request, "refused.html", context, status=HTTPStatus.FORBIDDEN)

    return never_cache(guarded)


def viewer_required[**Params](view: ViewFunction[Params]) -> ViewFunction[Params]:
    """Decorate a view like `sign_in_required`, and also require permission to see the dashboard."""

    @wraps(view)
    def guarded(
        request: HttpRequest, /, *args: Params.args, **kwargs: Params.kwargs
    ) -> HttpResponseBase:
        if cause := viewing_refusal(request.user):
            raise PermissionDenied(cause)
        return view(request, *args, **kwargs)

    return sign_in_required(guarded)
