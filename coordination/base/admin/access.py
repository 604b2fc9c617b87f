"""Decides whether a web request may perform an action, for the dashboard and the admin."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from typing import Any

from django.http import HttpRequest
from django.utils import translation
from django.utils.text import format_lazy
from django.utils.translation import gettext_lazy as _

from coordination import conf
from coordination.base.admin.reasons import REASON_LENGTH_MAX
from coordination.security.audit.actions import Action
from coordination.security.audit.permissions import (
    ACTION_PERMISSIONS,
    NamedPermission,
    has_permission,
)
from coordination.translatable import Text

READ_ONLY = _("Concord is read-only (the READ_ONLY setting), so all actions are turned off.")


def missing_permission(permission: NamedPermission) -> Text:
    """Return the message for a user who lacks `permission`."""
    return format_lazy(_("You need the permission {permission}."), permission=permission)


def refusal_cause(user: Any, action: Action) -> Text:
    """Return why `user` may not perform `action`, or an empty string if the user may."""
    if conf.current().read_only and action is not Action.VIEW_PAYLOAD:
        return READ_ONLY
    return "" if has_permission(user, action) else missing_permission(ACTION_PERMISSIONS[action])


def client_address(request: HttpRequest) -> str | None:
    """Return the client's address, for the audit log and the login throttle.

    Any client can forge `X-Forwarded-For`, so it counts only from COORDINATION["TRUSTED_PROXIES"].
    """
    peer, header = request.META.get("REMOTE_ADDR"), request.META.get("HTTP_X_FORWARDED_FOR")
    return conf.current().trusted_proxies.client_address(peer or "", header or "") or None


def request_origin(entry_point: str, request: HttpRequest) -> AbstractContextManager[None]:
    """Record the request's client address in the audit log entries written in a `with` block."""
    from coordination.security.audit.api import origin  # the admin imports this module at start-up

    return origin(entry_point, address=client_address(request) or "unknown")


@dataclass(frozen=True, slots=True, kw_only=True)
class RequestedAction:
    """An action that a signed-in user has posted, with its target's kind and name.

    `object` (the kind, such as "lock") and `name` identify the target in the audit log.
    """

    request: HttpRequest
    action: Action
    object: str
    name: str
    details: Mapping[str, str] = field(default_factory=dict)
    """What else identifies the object, such as its store."""

    @property
    def actor(self) -> str:
        """The user name to record with the action."""
        return _username(self.request.user)

    @property
    def reason(self) -> str:
        """The reason that the operator entered."""
        return self.request.POST.get("reason", "").strip()

    def record_refusal(self, cause: Text | Exception) -> None:
        """Record in the audit log that the action was refused.

        If `cause` is a lazily translated string, its untranslated text is recorded.
        """
        from coordination.security.audit.api import record_refusal

        with translation.override(None):
            text = str(cause)
        # Users without any permission get here too, and entries are never deleted.
        record_refusal(
            self.action,
            object=self.object,
            name=self.name[:REASON_LENGTH_MAX],
            actor=self.actor,
            reason=self.reason[:REASON_LENGTH_MAX],
            cause=text[:REASON_LENGTH_MAX],
            before={key: value[:REASON_LENGTH_MAX] for key, value in self.details.items()},
        )


def _username(user: Any) -> str:
    """Return the user's USERNAME_FIELD as text, or the primary key if that field is empty."""
    return _text(user.get_username()) or str(user.pk)


def _text(value: object) -> str:
    return "" if value is None else str(value)
