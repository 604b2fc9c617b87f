"""The project's URL configuration."""

from django.conf import settings
from django.contrib import admin
from django.urls import include, path

from config.health import livez, readyz

urlpatterns = [
    path("livez", livez, name="livez"),
    path("readyz", readyz, name="readyz"),
    path("metrics", include("coordination.metrics.urls")),
    path("admin/", admin.site.urls),
    path("", include("dashboard.urls")),
]
if getattr(settings, "DEMO_ATOMIC", False):
    urlpatterns.append(path("demo/", include("examples.bank.crash.urls")))
