"""The route that reveals masked values."""

from django.urls import path

from . import views

urlpatterns = [path("reveal/<slug:kind>", views.reveal, name="reveal")]
