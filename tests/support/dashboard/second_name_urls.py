"""A URLconf with the dashboard under its second name and a prefix, and without the admin."""

from django.urls import include, path

urlpatterns = [path("ops/", include([path("concord/", include("concord_dashboard.urls"))]))]
