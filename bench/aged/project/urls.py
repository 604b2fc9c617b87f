"""The admin, the dashboard and the metrics."""

from django.contrib import admin
from django.urls import include, path

urlpatterns = [
    path("admin/", admin.site.urls),
    path("concord/", include("concord_dashboard.urls")),
    path("metrics", include("coordination.metrics.urls")),
]
