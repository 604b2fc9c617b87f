"""The URL that Prometheus scrapes. Include it in the project's URLconf."""

from django.urls import path

from coordination.metrics.views import metrics

app_name = "concord_metrics"
urlpatterns = [path("", metrics, name="metrics")]
