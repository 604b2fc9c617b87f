"""The URL route of the dashboard's lab page, which simulates distributed transactions."""

from django.urls import path

from . import views

urlpatterns = [
    path("lab/", views.lab, name="lab"),
]
