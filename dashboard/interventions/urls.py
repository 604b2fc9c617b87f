"""The URL route of the dashboard page that lists operators' manual actions (interventions)."""

from django.urls import path

from . import views

urlpatterns = [
    path("interventions/", views.intervention_list, name="interventions"),
]
