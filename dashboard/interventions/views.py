"""The view that lists operators' manual actions."""

from __future__ import annotations

import re
from typing import Any, Final
from urllib.parse import urlencode

from django.http import HttpRequest, HttpResponse, HttpResponseRedirect
from django.utils.translation import gettext_lazy as _
from django.views.decorators.http import require_http_methods

from coordination.observing.records import Intervention

from ..database import records_alias
from ..format.timestamps import now_ms
from ..lists.sorting import ValueCursor
from ..lists.views import ListPage
from ..web.permissions import viewer_required
from .queries import INTERVENTION_GRAMMAR, TABLE

PAGE: Final[ListPage[Any, Any]] = ListPage(
    name="interventions",
    title=_("Interventions"),
    order=_("newest first"),
    fast_keys=_("time or type"),
    grammar=INTERVENTION_GRAMMAR,
    table=TABLE,
    default_sort="-time",
)


@require_http_methods(["GET", "HEAD", "POST"])
@viewer_required
def intervention_list(request: HttpRequest) -> HttpResponse:
    """Render the list of operators' manual actions.

    Links from earlier releases paginate with `?before=<id>`, and are redirected to the same page
    with a current cursor.
    """
    before = request.GET.get("before", "")
    if re.fullmatch("[0-9]{1,18}", before):
        record = Intervention.objects.using(records_alias()).filter(pk=before).first()
        if record is not None:
            cursor = ValueCursor(now_ms=now_ms(), value=str(record.at), pk=before)
            query = urlencode({"q": request.GET.get("q", ""), "older": cursor})
            return HttpResponseRedirect(f"{request.path}?{query}")
    return PAGE.render(request)
