"""The routes of the demo's card."""

from django.urls import path

from coordination.base.admin.outage_page import with_outage_page
from examples.bank.crash.views import crash, emptied_queue, failed_task, stuck_lock

_ROUTES = [
    path("crash", crash, name="demo-crash"),
    path("lock", stuck_lock, name="demo-lock"),
    path("queue", emptied_queue, name="demo-queue"),
    path("task", failed_task, name="demo-task"),
]
# The card polls throughout an outage, and Django would report each failure as a server error.
urlpatterns = [with_outage_page(route, "{title}. {notice}".format_map) for route in _ROUTES]
