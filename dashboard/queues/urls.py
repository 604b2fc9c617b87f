"""The routes of the queue and message pages."""

from django.urls import path

from coordination.queues import actions, message_actions
from coordination.queues.bulk.tables import BulkAction

from . import action_views, dead_letter_views, message_views, views

_on_queue, _on_message = action_views.ACTIONS.view, message_views.ACTIONS.view

# A queue's name may contain slashes, so the action comes before the name in the path.
_QUEUE_ROUTES = {
    "queue": ("queues", views.queue_detail),
    "dead-letters": ("dead-letters", dead_letter_views.dead_letter_list),
    "queue-errors": ("queue-errors", dead_letter_views.error_groups_view),
    "queue-pause": ("queue-paused", _on_queue(actions.pause)),
    "queue-resume": ("queue-resumed", _on_queue(actions.resume)),
    "queue-redrive": ("queue-redriven", _on_queue(actions.on_whole_queue(BulkAction.REDRIVE))),
    "queue-move": ("queue-moved", _on_queue(actions.on_whole_queue(BulkAction.MOVE))),
    "queue-purge": ("queue-purged", _on_queue(actions.on_whole_queue(BulkAction.PURGE))),
    "queue-confirm": ("queue-confirmation", action_views.confirm_view),
    "queue-export": ("queue-export", action_views.export_view),
    "queue-apply": ("queue-messages-changed", action_views.apply_view),
    "queue-go-on": ("queue-sweep-resumed", _on_queue(actions.resume_bulk)),
    "queue-stop": ("queue-sweep-stopped", _on_queue(actions.stop_bulk)),
}
_MESSAGE_ROUTES = {
    "message": ("message", message_views.message_detail),
    "message-requeue": ("message-requeued", _on_message(message_actions.requeue)),
    "message-transfer": ("message-moved", _on_message(message_actions.move)),
    "message-discard": ("message-discarded", _on_message(message_actions.discard)),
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
    # `str` is the released route. The id of another publisher's message may contain a slash.
    *(
        path(f"{prefix}/<str:store>/<{converter}:message_id>", view, name=name)
        for converter in ("str", "path")
        for name, (prefix, view) in _MESSAGE_ROUTES.items()
    ),
]
