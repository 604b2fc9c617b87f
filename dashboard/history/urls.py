"""The routes of the history and incident pages."""

from django.urls import path

from . import losses, views
from .incident_list import INCIDENT_LIST

urlpatterns = [
    path("history/", views.history, name="history"),
    path("history/charts.json", views.charts, name="history-charts"),
    path("incidents/", INCIDENT_LIST.as_view(), name="incidents"),
    path("incidents/losses/", losses.loss_list, name="losses"),
    path("incidents/losses/acknowledge", losses.acknowledge, name="loss-acknowledge"),
    path("incidents/<int:incident_id>/", views.incident_detail, name="incident"),
]
