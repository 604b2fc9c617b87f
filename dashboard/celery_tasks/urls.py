"""The routes of the pages for Celery tasks."""

from django.urls import path, re_path

from . import action_views, views

urlpatterns = [
    path("celery-tasks/", views.celery_task_list, name="celery-tasks"),
    path("celery-tasks/resend", action_views.resend, name="celery-resend"),
    path("celery-tasks/discard", action_views.discard, name="celery-discard"),
    path("celery-tasks/confirm-resend", action_views.confirm_resend, name="tasks-confirm-resend"),
    path(
        "celery-tasks/confirm-discard", action_views.confirm_discard, name="tasks-confirm-discard"
    ),
    # Unlike the converter `path`, this matches an id with a line break.
    re_path(r"^celery-tasks/(?P<task_id>[\s\S]+)/$", views.celery_task_detail, name="celery-task"),
    path("celery-summary/", views.celery_summary, name="celery-summary"),
]
