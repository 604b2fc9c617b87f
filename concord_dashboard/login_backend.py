"""The authentication backend that `throttle_logins()` installs. It imports django-axes."""

from __future__ import annotations

from typing import Any

from asgiref.sync import sync_to_async
from django.http import HttpRequest

from coordination.optional_packages import AXES

with AXES.needed_by("throttle_logins()"):
    from axes.backends import AxesStandaloneBackend


class LoginThrottleBackend(AxesStandaloneBackend):
    """Rejects the logins of locked-out users, and leaves all others to the next backend.

    Unlike its base class, it supports `aauthenticate()` and calls without a request, such as the
    test client's `login()`.
    """

    def authenticate(self, request: HttpRequest | None, **credentials: Any) -> None:
        """Raise PermissionDenied if the user is locked out at the request's address."""
        if request is not None:
            super().authenticate(request, **credentials)

    async def aauthenticate(self, request: HttpRequest | None, **credentials: Any) -> None:
        """Run `authenticate()` in a thread."""
        await sync_to_async(self.authenticate)(request, **credentials)
