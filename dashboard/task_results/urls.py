"""The routes of the pages for results of Django's tasks."""

from django.urls import path

from . import action_views, views

urlpatterns = [
    path("task-results/", views.task_result_list, name="task-results"),
    path("task-results/cancel", action_views.cancel, name="tasks-cancel"),
    path("task-results/stop", action_views.stop, name="tasks-stop"),
    path("task-results/retry", action_views.retry, name="tasks-retry"),
    path("task-results/run", action_views.run_now, name="tasks-run"),
    path("task-results/confirm-cancel", action_views.confirm_cancel, name="tasks-confirm-cancel"),
    path("task-results/confirm-stop", action_views.confirm_stop, name="tasks-confirm-stop"),
    path("task-results/confirm-retry", action_views.confirm_retry, name="tasks-confirm-retry"),
    path("task-results/groups/<path:database>/<group_id>/", views.task_group, name="task-group"),
    path("task-results/confirm-run", action_views.confirm_run, name="tasks-confirm-run"),
    path("task-results/<path:result_id>/", views.task_result_detail, name="task-result"),
    path("task-summary/", views.task_summary, name="task-summary"),
    path("schedule/", views.schedule, name="schedule"),
    path("schedule/run", action_views.run_schedule, name="schedule-run"),
    path("schedule/pause", action_views.pause_schedule, name="schedule-pause"),
    path("schedule/resume", action_views.resume_schedule, name="schedule-resume"),
]
