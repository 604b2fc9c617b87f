"""The page that is shown when a page's database query times out."""

from __future__ import annotations

from http import HTTPStatus

from django.http import HttpRequest, HttpResponse

from coordination.translatable import Text

from ..limits import QUERY_S
from .page import render_page


def render_timeout(request: HttpRequest, *, title: Text, current: str) -> HttpResponse:
    """Render the 503 page for a query timeout, so that it is not mistaken for a missing object."""
    response = render_page(
        request,
        "timeout.html",
        title=title,
        current=current,
        data={},
        retries=True,
        script="concord/js/shell.js",
        seconds=f"{QUERY_S:g}",
    )
    response.status_code = HTTPStatus.SERVICE_UNAVAILABLE
    return response
