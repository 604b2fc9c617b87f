"""The page that sums up commits by name."""

from __future__ import annotations

from django.http import HttpRequest, HttpResponse
from django.utils.translation import gettext as _
from django.views.decorators.http import require_safe

from ..database import QueryTimeoutError
from ..format.timestamps import now_ms
from ..lists.filters import FilterError
from ..web.page import render_page
from ..web.permissions import viewer_required
from .summaries import summary_context


@require_safe
@viewer_required
def commit_summary(request: HttpRequest) -> HttpResponse:
    """Render the commits, failures, errors and durations of each name."""
    try:
        context = summary_context(request.GET)
    except (FilterError, QueryTimeoutError) as error:
        context = {"error": str(error), "name": "", "retries": isinstance(error, QueryTimeoutError)}
    return render_page(
        request,
        "commit-summary.html",
        title=_("Commit summary"),
        current="commit-summary",
        data={"snapshot": True},
        read_ms=now_ms(),
        **context,
    )
