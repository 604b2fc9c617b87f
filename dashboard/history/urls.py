"""The routes of the history and incident pages."""

from django.urls import path

from . import views
from .incident_list import INCIDENT_LIST

urlpatterns = [
    path("history/", views.history, name="history"),
    path("incidents/", INCIDENT_LIST.as_view(), name="incidents"),
    path("incidents/<int:incident_id>/", views.incident_detail, name="incident"),
]
