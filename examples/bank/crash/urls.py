"""The routes of the demo's card."""

from django.urls import path

from examples.bank.crash.views import crash, emptied_queue, failed_task, stuck_lock

urlpatterns = [
    path("crash", crash, name="demo-crash"),
    path("lock", stuck_lock, name="demo-lock"),
    path("queue", emptied_queue, name="demo-queue"),
    path("task", failed_task, name="demo-task"),
]
