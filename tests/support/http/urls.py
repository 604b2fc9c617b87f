"""The URLconf of a project that serves HTTP participants."""

from django.urls import include, path

urlpatterns = [path("concord/branches/", include("coordination.http.urls"))]
