"""Send Celery messages to the queue that they name, whatever the project's routes say.

Celery merges the first matching route into a message's options. A catch-all route with an exchange
and a routing key therefore diverts even a message that names its queue.
"""

from collections.abc import Mapping
from typing import Any

from celery import Signature, current_app
from celery.app.routes import Router
from celery.exceptions import QueueNotFound

from coordination.exceptions import InvalidArgument

_DESTINATION = ("queue", "exchange", "exchange_type", "routing_key")


def direct_to(name: str) -> dict[str, Any]:
    """Return the options of `send_task` that deliver JSON to this queue and to no other.

    The queue is declared as in ``task_queues``, or else as Celery declares a missing one.
    """
    queues: Any = current_app.amqp.queues
    if not is_known(name):
        # A registry of its own, so that the project's workers do not start to consume the queue.
        queues = current_app.amqp.Queues([], create_missing=True)
    return {
        "router": Router(app=current_app),
        "queue": queues[name],
        # The broker's nameless exchange. A named one may have other queues bound to the same key.
        "exchange": "",
        "exchange_type": "direct",
        "routing_key": name,
        "serializer": "json",
        "expires": None,
    }


def is_known(name: str) -> bool:
    """Return whether the project's Celery can use a queue of this name."""
    queues: Any = current_app.amqp.queues
    return bool(queues.create_missing or name in queues or name in queues.aliases)


def send_signature(payload: Mapping[str, Any], **options: Any) -> None:
    """Send a stored signature; if it names a queue, no route to another queue applies."""
    signature: Signature[Any] = Signature.from_dict(dict(payload), app=current_app)
    # Chains and chords copy their options into the message, where a router cannot go.
    if signature.options.get("queue") and not signature.get("subtask_type"):
        options["router"] = _named_queue_router()
    signature.apply_async(**options)


def require_routable(payload: Mapping[str, Any], *, what: str) -> None:
    """Raise InvalidArgument if Celery would not find the signature's queue when it is sent."""
    conf = current_app.conf
    if conf.task_create_missing_queues or conf.task_always_eager or payload.get("subtask_type"):
        return
    name = payload["task"]
    task: Any = current_app.tasks.get(name)
    options = {"queue": getattr(task, "queue", None), **(payload.get("options") or {})}
    try:
        _named_queue_router().route(options, name, payload.get("args"), payload.get("kwargs"), task)
    except QueueNotFound as error:
        raise InvalidArgument(
            f"{what} cannot be sent: {error.args[0]}, and task_create_missing_queues is off. Add "
            f"the queue to CELERY_TASK_QUEUES, or route {name!r} to a queue that is there."
        ) from None


class _NamedQueueRouter(Router):
    """Takes options such as the priority from a route, but not another destination."""

    def lookup_route(
        self,
        name: str,
        args: Any = None,
        kwargs: Any = None,
        options: Any = None,
        task_type: Any = None,
    ) -> Any:
        route: Any = super().lookup_route(name, args, kwargs, options, task_type)
        if not route or "queue" not in options:
            return route
        route = {"queue": route} if isinstance(route, str) else route
        routed = route.get("queue")
        if getattr(routed, "name", routed) == options["queue"].name:
            return route
        return {key: value for key, value in route.items() if key not in _DESTINATION}


def _named_queue_router() -> Any:
    router: Any = current_app.amqp.router
    return _NamedQueueRouter(router.routes, router.queues, router.create_missing, app=current_app)
