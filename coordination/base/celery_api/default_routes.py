"""Routes Concord's Celery tasks to this service's queues, unless the project routes them.

The queues are named after the service's NODE setting, as in `NODE.call`.
"""

import logging
import os
from typing import Any, Final

from celery import current_app
from celery.app.routes import Router
from celery.signals import celeryd_after_setup, worker_process_init

from coordination import conf
from coordination.connections.celery import patches as celery_patches
from coordination.connections.celery import serializers as celery_serializers

logger = logging.getLogger(__name__)

TASK_PREFIX: Final = "coordination."
RUN_GRANTED_TASK: Final = "coordination.lock.run_granted"
_SUFFIXES: Final = {
    "coordination.branch.prepare": "prepare",
    "coordination.branch.precommit": "finish",
    "coordination.branch.finish": "finish",
    "coordination.transaction.vote": "decide",
}


class DefaultRoute:
    """A Celery router for Concord's tasks. It is consulted after the project's `task_routes`."""

    def __init__(self, app: Any) -> None:
        self._app = app

    def __call__(self, name: str, *_: Any, **__: Any) -> dict[str, str] | None:
        """Return the route to this service's queue for one of Concord's tasks, else None.

        Also return None if that queue is not declared and Celery may not create missing queues.
        Raises ImproperlyConfigured if the service has no name.
        """
        if not name.startswith(TASK_PREFIX):
            return None
        conf.require_node(f"The Celery task {name}")
        queue = f"{conf.current().node}.{_SUFFIXES.get(name, 'call')}"
        queues = self._app.amqp.queues
        return {"queue": queue} if queues.create_missing or queue in queues else None


def install(app: Any) -> None:
    """Append `DefaultRoute` to the app's routing table whenever Celery builds it.

    The setting `task_routes` stays as it is, so the project can still read and replace it.
    """
    celery_patches.append_router(app, DefaultRoute(app))


def own_queues() -> set[str]:
    """Return the names of this service's queues for Concord's tasks."""
    return {f"{conf.current().node}.{suffix}" for suffix in ("call", *_SUFFIXES.values())}


def foreign_queue(app: Any) -> str | None:
    """Return the project's queue to which the calls of the Celery API go, if they go to one."""
    try:
        name = str(app.amqp.router.route({}, RUN_GRANTED_TASK, (), {})["queue"].name)
    except Exception:  # noqa: BLE001 - a project's router may need the call's arguments
        return None
    return None if name in own_queues() else name


@celeryd_after_setup.connect(dispatch_uid=__name__)
def _prepare_worker(instance: Any, **_: Any) -> None:
    """Make sure that a worker takes Concord's tasks, which are JSON, only if it can run them."""
    app = instance.app
    if celery_serializers.accepts(app, "json"):
        _follow_rerouted_tasks(app)
    elif own_queues().isdisjoint(app.amqp.queues.consume_from):
        return
    elif celery_serializers.may_require_signatures(app):
        logger.warning(
            "This worker will reject Concord's Celery tasks, which are JSON, because it may "
            "require signed messages. Add 'json' to CELERY_ACCEPT_CONTENT if you need them."
        )
    else:
        celery_serializers.accept_json(app)


@worker_process_init.connect(dispatch_uid=__name__)
def _prepare_spawned_process(**_: Any) -> None:
    """Accept JSON in a new interpreter, which gets only what the main process has accepted."""
    is_spawned = "FORKED_BY_MULTIPROCESSING" in os.environ
    if is_spawned and not celery_serializers.accepts(current_app, "json"):
        celery_serializers.accept_json(current_app)


def _follow_rerouted_tasks(app: Any) -> None:
    """Make a worker that consumes Celery's default queue also consume Concord's `call` queue.

    `DefaultRoute` sends Concord's tasks to `<NODE setting>.call` instead of the default queue. If
    this is the project's only worker, those tasks would otherwise never run.
    """
    queues, routes = app.amqp.queues, list(app.amqp.routes)
    if not routes or not isinstance(routes[-1], DefaultRoute) or not conf.has_node():
        return
    if app.conf.task_default_queue not in queues.consume_from:
        return
    projects_router: Any = Router(routes[:-1], app=app)
    if projects_router.lookup_route(RUN_GRANTED_TASK, (), {}, {}) is None and (
        route := routes[-1](RUN_GRANTED_TASK)
    ):
        queues.select_add(queues[route["queue"]])
