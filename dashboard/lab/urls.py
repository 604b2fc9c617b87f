"""The routes of the lab."""

from django.urls import path

from . import views

urlpatterns = [
    path("lab/", views.lab, name="lab"),
]
