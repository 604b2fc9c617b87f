"""The view of the audit log."""

from __future__ import annotations

import re
from typing import Any, Final
from urllib.parse import urlencode

from django.core.exceptions import PermissionDenied
from django.http import HttpRequest, HttpResponse, HttpResponseRedirect
from django.utils.translation import gettext_lazy as _
from django.views.decorators.http import require_http_methods

from coordination.admin_base.access import missing_permission
from coordination.audit.permissions import VIEW_AUDIT_LOG
from coordination.audit.tables import AuditEntry

from ..database import records_alias
from ..format.timestamps import now_ms
from ..lists.sorting import ValueCursor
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
    """Render the audit log.

    Links from earlier releases paginate with `?before=<id>`, and are redirected to the same page
    with a current cursor.
    """
    if not VIEW_AUDIT_LOG.is_held_by(request.user):
        raise PermissionDenied(missing_permission(VIEW_AUDIT_LOG))
    before = request.GET.get("before", "")
    if re.fullmatch("[0-9]{1,18}", before):
        entries = AuditEntry.objects.using(records_alias())
        record = entries.filter(source=f"intervention:{before}").first()
        if record is not None:
            cursor = ValueCursor(now_ms=now_ms(), value=str(record.at), pk=str(record.pk))
            query = urlencode({"q": request.GET.get("q", ""), "older": cursor})
            return HttpResponseRedirect(f"{request.path}?{query}")
    return PAGE.render(request)
