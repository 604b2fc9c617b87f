"""Check in one batch whether the sessions of open sockets are still valid.

A socket outlives the request that opened it, so logouts, password changes, deactivated users and
revoked permissions must be polled for. With the database session engine, a check takes one
query for any number of sockets. Other engines load each session separately, and custom permission
checks run once per user.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from enum import IntEnum
from importlib import import_module
from typing import Any

from django.conf import settings
from django.contrib.auth import (
    BACKEND_SESSION_KEY,
    HASH_SESSION_KEY,
    SESSION_KEY,
    get_user_model,
)
from django.contrib.sessions.backends.base import SessionBase
from django.contrib.sessions.backends.db import SessionStore as DatabaseSession
from django.db.models import Exists, QuerySet
from django.utils import timezone
from django.utils.crypto import constant_time_compare

from ..web.permissions import can_view, with_view_permission


class AuthCloseCode(IntEnum):
    """The close codes for sockets whose session is no longer authorized."""

    SIGNED_OUT = 4401
    FORBIDDEN = 4403


class SessionChecker:
    """Checks sessions repeatedly. Its methods block, so they must not run in the event loop."""

    def __init__(self) -> None:
        self._rows: list[Any] = []
        """The database rows of the sessions at the last check."""

    def unauthorized(self, keys: Iterable[str]) -> dict[str, AuthCloseCode]:
        """Return the WebSocket close code for each session key that is no longer authorized."""
        session_keys = set(keys)
        users = self.signed_in_users(session_keys)
        return {
            key: AuthCloseCode.FORBIDDEN if key in users else AuthCloseCode.SIGNED_OUT
            for key in session_keys
            if key not in users or not can_view(users[key])
        }

    def signed_in_users(self, keys: set[str]) -> dict[str, Any]:
        """Return the active user of each session that is still valid."""
        users = with_view_permission(get_user_model()._default_manager.all())
        store: type[SessionBase] = import_module(settings.SESSION_ENGINE).SessionStore
        if store is not DatabaseSession:
            return _users_of({key: store(key).load() for key in keys}, users)
        model, rows = DatabaseSession.get_model_class(), self._rows
        current = model.objects.filter(session_key__in=keys, expire_date__gt=timezone.now())
        if rows and keys == {row.session_key for row in rows} and current.db == users.db:
            # The query for the users also verifies that every session is unchanged.
            unchanged = current.filter(session_data__in=[row.session_data for row in rows])
            if found := _users_of(_decode(rows), users.filter(Exists(unchanged[len(rows) - 1 :]))):
                return found
        self._rows = rows = list(current)
        return _users_of(_decode(rows), users)


def _decode(rows: Iterable[Any]) -> dict[str, Mapping[str, Any]]:
    return {row.session_key: row.get_decoded() for row in rows}


def _users_of(sessions: Mapping[str, Mapping[str, Any]], users: QuerySet[Any]) -> dict[str, Any]:
    ids = {
        key: str(data[SESSION_KEY])
        for key, data in sessions.items()
        if SESSION_KEY in data and data.get(BACKEND_SESSION_KEY) in settings.AUTHENTICATION_BACKENDS
    }
    active = {str(user.pk): user for user in users.filter(pk__in=ids.values()) if user.is_active}
    return {
        key: active[pk]
        for key, pk in ids.items()
        if pk in active and _session_hash_is_valid(active[pk], sessions[key])
    }


def _session_hash_is_valid(user: Any, data: Mapping[str, Any]) -> bool:
    return constant_time_compare(data.get(HASH_SESSION_KEY, ""), user.get_session_auth_hash())
