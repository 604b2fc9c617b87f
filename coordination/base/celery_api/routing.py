"""Sends Celery messages to the queue that they name, regardless of the project's routes.

Celery merges the first matching route into a message's options. A catch-all route with an exchange
and a routing key therefore diverts even a message that names its queue.
"""

from collections.abc import Callable, Mapping
from typing import Any

from celery import Signature, current_app
from celery.app.routes import Router
from celery.exceptions import QueueNotFound

from coordination import conf
from coordination.base.celery_api import application, senders, sending, task_messages
from coordination.base.celery_api.default_routes import TASK_PREFIX
from coordination.connections.celery import compat as celery_compat
from coordination.exceptions import InvalidArgument, StoreUnavailable

_DESTINATION = ("queue", "exchange", "exchange_type", "routing_key")

local_consumers: dict[str, Callable[[str, dict[str, Any]], None]] = {}
"""The queues that this process serves itself when no broker is configured.

Maps a queue's name to the function that is called, with a task's name and keyword arguments, in
place of sending a message.
"""


def send_direct(name: str, kwargs: dict[str, Any], *, queue: str, **options: Any) -> None:
    """Send an internal task to this queue and to no other. Raises as `sending.confirmed` does."""
    if (consume := local_consumers.get(queue)) is not None:
        consume(name, kwargs)
        return
    options = senders.with_sender(options) | {"kwargs": kwargs, **direct_to(queue)}
    sending.confirmed(lambda: current_app.send_task(name, **options), app=current_app)


def direct_to(name: str) -> dict[str, Any]:
    """Return the `send_task` options that deliver a JSON message to the queue `name` only.

    The queue's definition comes from Celery's ``task_queues`` setting. A queue that is not listed
    there gets Celery's defaults. Raises StoreUnavailable if there is no broker.
    """
    if not can_reach_workers():
        raise StoreUnavailable(application.NO_BROKER)
    queues: Any = current_app.amqp.queues
    is_missing = name not in queues and name not in queues.aliases
    if is_missing and (celery_compat.CONSUMES_CREATED_QUEUES or not queues.create_missing):
        # Use a separate registry, so that the project's workers do not start consuming the queue.
        queues = current_app.amqp.Queues([], create_missing=True)
    return {
        "router": Router(app=current_app),
        "queue": queues[name],
        # The broker's default exchange. A named one may have other queues bound to the same key.
        "exchange": "",
        "exchange_type": "direct",
        "routing_key": name,
        "serializer": "json",
        "expires": None,
    }


def can_reach_workers() -> bool:
    """Return whether there is a Celery broker for the messages of distributed transactions.

    That is so if a broker is configured. Otherwise Celery's default broker (amqp://localhost) is
    assumed to be in use only if the project has its own Celery app and also lists PARTICIPANTS or
    PEERS in its settings. A project without NODE has no queues of its own, and so no broker.
    """
    settings = conf.current()
    has_workers = bool(settings.participants or settings.peers) and application.project_has_app()
    return has_workers or (conf.has_node() and application.has_broker())


def _can_send_tasks() -> bool:
    """Return whether the project's own Celery tasks can be sent to a broker.

    If the project has its own Celery app, Celery's default broker URL counts too.
    """
    return application.project_has_app() or application.has_broker()


def is_known(name: str) -> bool:
    """Return whether Celery can route to this queue: it is declared, or missing queues are
    created.
    """
    queues: Any = current_app.amqp.queues
    return bool(queues.create_missing or name in queues or name in queues.aliases)


def send_signature(payload: Mapping[str, Any], **options: Any) -> None:
    """Send a stored Celery signature. Raises as `sending.confirmed` does.

    A queue named in the signature overrides `task_routes`.
    """
    runs_here = current_app.conf.task_always_eager and payload.get("task") in current_app.tasks
    if not runs_here and not _can_send_tasks():
        raise StoreUnavailable(application.NO_BROKER)
    signature: Signature[Any] = Signature.from_dict(dict(payload), app=current_app)
    # Chains and chords copy their options into the message, and a router is not serializable.
    if signature.options.get("queue") and not signature.get("subtask_type"):
        options["router"] = _named_queue_router()
    if current_app.conf.task_always_eager and signature.get("subtask_type"):
        # An eager chain gives its id to every step, which Concord's tasks would take for repeats.
        options.pop("task_id", None)
    if str(signature.task).startswith(TASK_PREFIX) and not current_app.conf.task_always_eager:
        signature = _encrypted(signature.clone(options.pop("args", ())))
    sending.confirmed(lambda: signature.apply_async(**options), app=current_app)


def _encrypted(signature: Any) -> Any:
    """Encrypt the arguments of a Celery signature of one of Concord's tasks, if that is on."""
    call = task_messages.decrypt_arguments(signature.task, signature.args, signature.kwargs)
    call = task_messages.encrypt_arguments(signature.task, call)
    signature.args = call.args
    signature.kwargs = call.kwargs
    return signature


def require_routable(payload: Mapping[str, Any], *, what: str) -> None:
    """Raise InvalidArgument if Celery would find no broker or no queue for the signature."""
    if current_app.conf.task_always_eager:
        return
    if not _can_send_tasks():
        raise InvalidArgument(
            f"{what} is a Celery task, but this project has no broker to send it to. Set "
            "CELERY_BROKER_URL in Django's settings."
        )
    if current_app.conf.task_create_missing_queues or payload.get("subtask_type"):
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
    """A Celery router that does not let `task_routes` divert a message that names its own queue.

    For such a message, a matching route's other options, such as the priority, still apply.
    """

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
