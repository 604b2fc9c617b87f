"""The routes of the counter pages."""

from django.urls import path

from . import views

urlpatterns = [
    path("counters/", views.counter_list, name="counters"),
    path("counters/<str:store>/<path:name>", views.counter_detail, name="counter"),
    path("counters/<str:store>/", views.counter_detail, name="counter-odd"),
    path("counter-adjusted/<str:store>/<path:name>", views.adjust, name="counter-adjust"),
    path("counter-adjusted/<str:store>/", views.adjust, name="counter-adjust-odd"),
    path("counter-reset/<str:store>/<path:name>", views.reset, name="counter-reset"),
    path("counter-reset/<str:store>/", views.reset, name="counter-reset-odd"),
    path("counter-deleted/<str:store>/<path:name>", views.delete, name="counter-delete"),
    path("counter-deleted/<str:store>/", views.delete, name="counter-delete-odd"),
]
