"""Check in one batch whether the sessions of open sockets are still valid.

A socket outlives the request that opened it, so logouts, password changes, deactivated users and
revoked permissions must be polled for. With the database session engine, a check takes three
queries for any number of sockets. Other engines load each session separately, and custom permission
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
from django.utils import timezone
from django.utils.crypto import constant_time_compare

from ..web.permissions import filter_viewers


class AuthCloseCode(IntEnum):
    """The close codes for sockets whose session is no longer authorized."""

    SIGNED_OUT = 4401
    FORBIDDEN = 4403


def unauthorized_sessions(keys: Iterable[str]) -> dict[str, AuthCloseCode]:
    """Return the WebSocket close code for each session key that is no longer authorized.

    This function does blocking I/O, so it must not run in the event loop.
    """
    session_keys = set(keys)
    sessions = _load(session_keys)
    users = _users(sessions.values())
    viewer_ids = {str(user.pk) for user in filter_viewers(users.values())}
    close_codes: dict[str, AuthCloseCode] = {}
    for key in session_keys:
        data = sessions.get(key, {})
        user_id = str(data.get(SESSION_KEY, ""))
        user = users.get(user_id)
        if user is None or not user.is_active or not _session_hash_is_valid(user, data):
            close_codes[key] = AuthCloseCode.SIGNED_OUT
        elif user_id not in viewer_ids:
            close_codes[key] = AuthCloseCode.FORBIDDEN
    return close_codes


def _load(keys: set[str]) -> dict[str, Mapping[str, Any]]:
    store: type[SessionBase] = import_module(settings.SESSION_ENGINE).SessionStore
    if store is DatabaseSession:
        model = DatabaseSession.get_model_class()
        rows = model.objects.filter(session_key__in=keys, expire_date__gt=timezone.now())
        return {row.session_key: row.get_decoded() for row in rows}
    return {key: store(key).load() for key in keys}


def _users(sessions: Iterable[Mapping[str, Any]]) -> dict[str, Any]:
    known = [data for data in sessions if data.get(BACKEND_SESSION_KEY) in _backends()]
    ids = {data[SESSION_KEY] for data in known if SESSION_KEY in data}
    return {str(user.pk): user for user in get_user_model()._default_manager.filter(pk__in=ids)}


def _backends() -> list[str]:
    return list(settings.AUTHENTICATION_BACKENDS)


def _session_hash_is_valid(user: Any, data: Mapping[str, Any]) -> bool:
    return constant_time_compare(data.get(HASH_SESSION_KEY, ""), user.get_session_auth_hash())
