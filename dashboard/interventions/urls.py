"""The URL route of the audit log page."""

from django.urls import path

from . import views

urlpatterns = [
    path("interventions/", views.intervention_list, name="interventions"),
]
