"""The `/favicon.ico` view, for pages that declare no icon, such as Django's own."""

from __future__ import annotations

from django.contrib.auth.decorators import login_not_required
from django.http import HttpRequest, HttpResponse, HttpResponseRedirect
from django.views.decorators.http import require_safe

from .assets import asset_url


@login_not_required
@require_safe
def favicon(request: HttpRequest) -> HttpResponse:
    """Redirect to the hashed URL of Concord's logo."""
    return HttpResponseRedirect(asset_url("concord/img/logo.svg"))
