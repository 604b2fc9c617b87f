"""The routes of the pages for results of Django's tasks."""

from django.urls import path

from . import views

urlpatterns = [
    path("task-results/", views.task_result_list, name="task-results"),
    path("task-results/<path:result_id>/", views.task_result_detail, name="task-result"),
]
