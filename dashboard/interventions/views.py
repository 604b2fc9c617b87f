"""The view of the audit log."""

from __future__ import annotations

from typing import Any, Final

from django.core.exceptions import PermissionDenied
from django.http import HttpRequest, HttpResponse
from django.utils.translation import gettext_lazy as _
from django.views.decorators.http import require_http_methods

from coordination.base.admin.access import missing_permission
from coordination.security.audit.permissions import VIEW_AUDIT_LOG, may_view

from ..lists.views import ListPage
from ..web.permissions import viewer_required
from .queries import INTERVENTION_GRAMMAR, TABLE

PAGE: Final[ListPage[Any, Any]] = ListPage(
    name="interventions",
    title=_("Audit log"),
    order=_("newest first"),
    fast_keys=_("time or type"),
    grammar=INTERVENTION_GRAMMAR,
    table=TABLE,
    default_sort="-time",
)


@require_http_methods(["GET", "HEAD", "POST"])
@viewer_required
def intervention_list(request: HttpRequest) -> HttpResponse:
    """Render the audit log."""
    if not may_view(request.user, VIEW_AUDIT_LOG):
        raise PermissionDenied(missing_permission(VIEW_AUDIT_LOG))
    return PAGE.render(request)
