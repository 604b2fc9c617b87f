"""The view that Prometheus scrapes."""

from django.contrib.auth.decorators import login_not_required
from django.db import transaction
from django.http import HttpRequest, HttpResponse
from django.utils.crypto import constant_time_compare
from django.views.decorators.cache import never_cache
from django.views.decorators.http import require_safe

from coordination import conf
from coordination.connections.django_db.database import UNREACHABLE
from coordination.exceptions import NotSupportedByStore
from coordination.metrics.collector import Collector
from coordination.optional_packages import PROMETHEUS
from coordination.security.audit.permissions import VIEW_DASHBOARD, may_view

with PROMETHEUS.needed_by("The metrics view"):
    from prometheus_client.exposition import choose_encoder


UNAUTHORIZED_BODY = (
    "Send COORDINATION['METRICS_TOKEN'] as a bearer token, or log in as a user with the permission "
    f"{VIEW_DASHBOARD}.\n"
)


@require_safe
@never_cache
@login_not_required
@transaction.non_atomic_requests
def metrics(request: HttpRequest) -> HttpResponse:
    """Return all metrics in the requested format, or 503 if the coordinator's database is down."""
    if not _may_read(request):
        headers = {"WWW-Authenticate": "Bearer"}
        return HttpResponse(
            UNAUTHORIZED_BODY, status=401, content_type="text/plain", headers=headers
        )
    encode, content_type = choose_encoder(request.headers.get("Accept", ""))
    try:
        return HttpResponse(encode(Collector()), content_type=content_type)
    except (*UNREACHABLE, NotSupportedByStore) as error:
        reason = f"Could not read the metrics from the coordinator's database: {error}\n"
        return HttpResponse(reason, status=503, content_type="text/plain")


def _may_read(request: HttpRequest) -> bool:
    token = conf.current().metrics_token
    authorization = request.headers.get("Authorization", "")
    if token is not None and constant_time_compare(authorization, f"Bearer {token}"):
        return True
    user = getattr(request, "user", None)
    return user is not None and may_view(user, VIEW_DASHBOARD)
