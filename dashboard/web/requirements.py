"""Says on each page that the dashboard needs PostgreSQL, in a project that has none."""

from __future__ import annotations

from functools import wraps
from http import HTTPStatus
from typing import Any

from django.http import HttpRequest, HttpResponse, JsonResponse
from django.urls import NoReverseMatch, URLPattern, reverse
from django.utils.cache import add_never_cache_headers
from django.utils.translation import gettext as _

from ..database import has_records
from .rendering import render_template


def with_requirements_page(route: URLPattern) -> URLPattern:
    """Return a copy of the route that answers with the requirement while it is not met."""

    @wraps(route.callback)
    def view(request: HttpRequest, /, *args: Any, **kwargs: Any) -> Any:
        if has_records():
            return route.callback(request, *args, **kwargs)
        response = _explain(request)
        add_never_cache_headers(response)
        return response

    return URLPattern(route.pattern, view, route.default_args, route.name)


def _explain(request: HttpRequest) -> HttpResponse:
    """Name the requirement. The user is not signed in, so the page shows no setting's value."""
    title = _("The dashboard needs PostgreSQL")
    # Not a status of 500 or more, for which Django would e-mail the admins.
    if request.path.endswith(".json"):
        return JsonResponse({"error": title}, status=HTTPStatus.CONFLICT)
    status = HTTPStatus.OK if request.method in ("GET", "HEAD") else HTTPStatus.CONFLICT
    context = {"title": title, "admin_url": _admin_url()}
    return render_template(None, "needs-postgresql.html", context, status=status)


def _admin_url() -> str | None:
    try:
        return reverse("admin:app_list", args=["coordination"])
    except NoReverseMatch:
        return None
