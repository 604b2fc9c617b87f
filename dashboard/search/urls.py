"""URL patterns of the dashboard's search: the results page and its JSON endpoint."""

from django.urls import path

from . import views

urlpatterns = [
    path("find", views.search, name="find"),
    path("find.json", views.palette, name="palette"),
]
