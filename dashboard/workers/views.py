"""The view that shows the running processes and the backlog of the Celery queues."""

from __future__ import annotations

from django.http import HttpRequest, HttpResponse
from django.utils.translation import gettext as _
from django.views.decorators.http import require_safe

from ..format.timestamps import now_ms
from ..web.page import render_page
from ..web.permissions import viewer_required
from .queries import read_workers


@require_safe
@viewer_required
def workers(request: HttpRequest) -> HttpResponse:
    """Render the workers page."""
    data = read_workers(now_ms())
    return render_page(
        request,
        "workers.html",
        title=_("Workers"),
        current="workers",
        data={"workers": data.to_json()},
        workers=data,
    )
