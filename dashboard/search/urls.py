"""The routes of the search."""

from django.urls import path

from . import views

urlpatterns = [
    path("find", views.search, name="find"),
    path("find.json", views.palette, name="palette"),
]
