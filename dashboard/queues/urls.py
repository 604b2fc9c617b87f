"""The routes of the queue and message pages."""

from django.urls import path

from . import action_views, message_views, selection_views, views

# A queue's name may contain slashes, so the action comes before the name in the path.
_QUEUE_ROUTES = {
    "queue": ("queues", views.queue_detail),
    "queue-pause": ("queue-paused", action_views.pause_view),
    "queue-resume": ("queue-resumed", action_views.resume_view),
    "queue-redrive": ("queue-redriven", action_views.redrive_view),
    "queue-move": ("queue-moved", action_views.move_view),
    "queue-purge": ("queue-purged", action_views.purge_view),
    "queue-confirm": ("queue-confirmation", selection_views.confirm_view),
    "queue-export": ("queue-export", selection_views.export_view),
    "queue-apply": ("queue-messages-changed", selection_views.apply_view),
    "queue-go-on": ("queue-sweep-resumed", action_views.resume_operation_view),
    "queue-stop": ("queue-sweep-stopped", action_views.stop_operation_view),
}
_MESSAGE_ROUTES = {
    "message": ("message", message_views.message_detail),
    "message-requeue": ("message-requeued", message_views.requeue_view),
    "message-transfer": ("message-moved", message_views.transfer_view),
    "message-discard": ("message-discarded", message_views.discard_view),
}

urlpatterns = [
    path("queues/", views.queue_list, name="queues"),
    *(
        path(f"{prefix}/<str:store>/<path:name>", view, name=name)
        for name, (prefix, view) in _QUEUE_ROUTES.items()
    ),
    *(
        path(f"{prefix}/<str:store>/", view, name=f"{name}-odd")
        for name, (prefix, view) in _QUEUE_ROUTES.items()
    ),
    *(
        path(f"{prefix}/<str:store>/<str:message_id>", view, name=name)
        for name, (prefix, view) in _MESSAGE_ROUTES.items()
    ),
]
