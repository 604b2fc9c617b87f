"""The URL configuration of the dashboard."""

from __future__ import annotations

from django.urls import URLPattern, path
from django.views.generic import RedirectView

from coordination.base.admin.outage_page import with_outage_page
from coordination.base.admin.page_routes import as_page_route

from .caches import urls as cache_urls
from .celery_tasks import urls as celery_task_urls
from .commits import views as commit_views
from .counters import urls as counter_urls
from .feed import polling
from .feed.polled_routes import POLLED_ROUTES, as_polled_route
from .history import urls as history_urls
from .interventions import urls as intervention_urls
from .lab import urls as lab_urls
from .locks import urls as lock_urls
from .overview import views as overview_views
from .package import PACKAGE, route_name
from .payloads import urls as payload_urls
from .queues import urls as queue_urls
from .search import urls as search_urls
from .task_results import urls as task_result_urls
from .transactions import urls as transaction_urls
from .verdicts import views as verdict_views
from .wait_graph import views as wait_graph_views
from .web import assets, favicon, languages, request_log
from .web.login import DashboardLoginView, DashboardLogoutView
from .web.login_redirects import with_login_url, with_way_back
from .web.rendering import render_outage
from .web.requirements import with_requirements_page
from .workers import beats
from .workers import views as worker_views

app_name = PACKAGE
request_log.omit_routes({"asset", "favicon", *POLLED_ROUTES})

_DATABASE_ROUTES = [
    path("", overview_views.overview, name="overview"),
    path("login/", DashboardLoginView.as_view(), name="login"),
    path("logout/", DashboardLogoutView.as_view(), name="logout"),
    path("feed.json", polling.poll, name="poll"),
    path("commit-summary/", commit_views.commit_summary, name="commit-summary"),
    path("workers/", worker_views.workers, name="workers"),
    path("workers/beats/", beats.beat_list, name="beats"),
    path("workers/beats/dismiss", beats.dismiss, name="beat-dismiss"),
    path("waits/", wait_graph_views.wait_graph, name="waits"),
    path(
        "verdicts/",
        RedirectView.as_view(pattern_name=route_name("verdict")),
        {"name": "atomicity"},
        name="verdicts",
    ),
    path("verdicts/<slug:name>/", verdict_views.verdict_detail, name="verdict"),
    path("verdicts/<slug:name>/acknowledge", verdict_views.acknowledge, name="verdict-acknowledge"),
    *cache_urls.urlpatterns,
    *celery_task_urls.urlpatterns,
    *counter_urls.urlpatterns,
    *history_urls.urlpatterns,
    *intervention_urls.urlpatterns,
    *lab_urls.urlpatterns,
    *search_urls.urlpatterns,
    *lock_urls.urlpatterns,
    *payload_urls.urlpatterns,
    *queue_urls.urlpatterns,
    *task_result_urls.urlpatterns,
    *transaction_urls.urlpatterns,
]


def _with_outage_page(route: URLPattern) -> URLPattern:
    if route.name in POLLED_ROUTES:
        return as_polled_route(route)
    return with_outage_page(route, render_outage)


urlpatterns = [
    path("language", languages.switch_language, name="language"),
    path("concord-assets/<slug:digest>/<path:name>", assets.asset, name="asset"),
    path("favicon.ico", favicon.favicon, name="favicon"),
    *(
        with_login_url(
            with_requirements_page(as_page_route(with_way_back(_with_outage_page(route))))
        )
        for route in _DATABASE_ROUTES
    ),
]
