"""Makes a route of Concord's admin pages recover from an outage and from an ended session."""

from __future__ import annotations

from contextlib import suppress
from datetime import MAXYEAR
from functools import partial, wraps
from typing import Any

from django.contrib.admin import ModelAdmin
from django.contrib.admin.helpers import ACTION_CHECKBOX_NAME
from django.contrib.auth.views import redirect_to_login
from django.core.exceptions import BadRequest, ValidationError
from django.http import HttpRequest
from django.template.loader import render_to_string
from django.urls import URLPattern, reverse

from coordination.base.admin.interrupted_actions import (
    ActionInterruption,
    deliver_notice,
    form_page,
    leave_notice,
)
from coordination.base.admin.outage_page import with_outage_page
from coordination.base.admin.page_routes import as_page_route


def as_admin_route(route: URLPattern, model_admin: ModelAdmin[Any]) -> URLPattern:
    """Return a copy of the route that names an outage, and says if an action was not run."""
    site = model_admin.admin_site

    @wraps(route.callback)
    def view(request: HttpRequest, /, *args: Any, **kwargs: Any) -> Any:
        if site.has_permission(request):
            _check_selection(request, model_admin)
            _check_period(request, model_admin)
            return deliver_notice(request) or route.callback(request, *args, **kwargs)
        if request.method != "POST":
            return route.callback(request, *args, **kwargs)
        page = form_page(request) or request.get_full_path()
        response = redirect_to_login(page, reverse("admin:login", current_app=site.name))
        leave_notice(request, response, page, ActionInterruption.SIGN_IN)
        return response

    guarded = URLPattern(route.pattern, view, route.default_args, route.name)
    render = partial(render_to_string, "admin/coordination/outage.html")
    return as_page_route(with_outage_page(guarded, render))


def _check_period(request: HttpRequest, model_admin: ModelAdmin[Any]) -> None:
    """Raise BadRequest for a date of the date hierarchy whose period Django cannot compute."""
    for part in ("year", "month", "day"):
        name = f"{model_admin.date_hierarchy}__{part}"
        for value in request.GET.getlist(name):
            with suppress(ValueError):  # Django reports what is no number
                if abs(int(value)) >= MAXYEAR:
                    raise BadRequest(f"{name}={value} is too large. Use less than {MAXYEAR}.")


def _check_selection(request: HttpRequest, model_admin: ModelAdmin[Any]) -> None:
    """Raise BadRequest for a selected key of the wrong type, on which Django's query would fail."""
    for key in request.POST.getlist(ACTION_CHECKBOX_NAME):
        try:
            model_admin.opts.pk.to_python(key)
        except ValidationError as error:
            raise BadRequest(error.messages[0]) from error
