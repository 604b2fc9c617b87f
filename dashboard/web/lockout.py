"""The page for a user whom django-axes has locked out. Only django-axes imports this module."""

from __future__ import annotations

import math

from axes.helpers import get_cool_off, get_lockout_message
from django.conf import settings
from django.http import HttpRequest, HttpResponse
from django.utils.cache import add_never_cache_headers

from ..package import PACKAGE
from .rendering import render_template


def locked_out(request: HttpRequest, *_: object) -> HttpResponse:
    """Say that there were too many failed logins, and for how long the user is locked out.

    This is the `AXES_LOCKOUT_CALLABLE`. Login pages other than the dashboard's and the admin's get
    the plain message of django-axes, because their users do not know Concord.
    """
    status, duration = getattr(settings, "AXES_HTTP_RESPONSE_CODE", 429), get_cool_off(request)
    seconds = math.ceil(duration.total_seconds()) if duration else 0
    if request.resolver_match and {PACKAGE, "admin"} & set(request.resolver_match.app_names):
        context = {"minutes": math.ceil(seconds / 60)}
        response = render_template(request, "locked_out.html", context, status=status)
    else:
        response = HttpResponse(get_lockout_message(), status=status)
    if seconds:
        response["Retry-After"] = seconds
    add_never_cache_headers(response)
    return response
