"""The routes of the list of interventions."""

from django.urls import path

from . import views

urlpatterns = [
    path("interventions/", views.intervention_list, name="interventions"),
]
