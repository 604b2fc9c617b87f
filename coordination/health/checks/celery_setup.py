"""Checks of the project's Celery configuration."""

from collections.abc import Iterator
from typing import Any

from django.core.checks import CheckMessage, Error, Warning, register  # noqa: A004

from coordination.base.celery_api.usage import is_celery_in_use
from coordination.health.checks.registration import TAG, with_settings
from coordination.health.doctor import broker
from coordination.kernel.settings.values import (
    Settings,
)
from coordination.kernel.urls import MALFORMED, redact

OP_ID_TTL_MS_MIN = 86_400_000


@register(TAG)
@with_settings
def check_celery(settings: Settings) -> Iterator[CheckMessage]:
    """Check that Celery is configured to run Concord's tasks safely.

    Celery must have a broker if one is needed, redeliver interrupted tasks, and carry Concord's
    tasks as JSON. The project's own tasks may have any serializer.
    """
    if not (settings.participants or is_celery_in_use()):
        return
    from celery import current_app

    from coordination.base.celery_api import application

    has_workers = application.has_broker() or current_app.conf.task_always_eager
    if settings.participants and not has_workers:
        yield Warning(
            "COORDINATION['PARTICIPANTS'] sends work to Celery workers, but Celery has no broker.",
            hint="Set CELERY_BROKER_URL and run `manage.py concord run`. If the project has its "
            "own Celery app, that app must read Django's settings.",
            id="concord.W010",
        )
    app = broker.celery_app()
    if app is None:
        return
    if settings.participants or settings.celery_outbox:
        yield from _check_broker_url(app)
    yield from _check_tasks(app)
    yield from _check_json_is_accepted(app, settings)
    visibility_s = (app.conf.broker_transport_options or {}).get("visibility_timeout", 0)
    if settings.op_id_ttl_ms < max(OP_ID_TTL_MS_MIN, visibility_s * 1000):
        yield _op_id_ttl_error(settings, max(OP_ID_TTL_MS_MIN // 1000, visibility_s))


def _check_broker_url(app: Any) -> Iterator[CheckMessage]:
    """Let Celery parse the broker's URL and load its transport. That opens no connection."""
    try:
        app.connection_for_write().get_transport_cls()
    except KeyError, ImportError:
        problem = f"Celery has no transport for {redact(str(app.conf.broker_write_url).strip())!r}."
    except ValueError:
        problem = MALFORMED
    else:
        return
    yield Error(
        f"CELERY_BROKER_URL: {problem}",
        hint="Begin the URL with redis:// (also for Valkey), rediss:// or amqp://, with no space "
        "or quote before it, or install the library for its transport.",
        id="concord.E023",
    )


def _check_tasks(app: Any) -> Iterator[CheckMessage]:
    from coordination import tasks  # noqa: F401  registers by import

    task_names = sorted(name for name in app.tasks if name.startswith("coordination."))
    for setting, consequence in (
        ("acks_late", "the task would be lost if its worker is killed"),
        ("reject_on_worker_lost", "the task would be acknowledged as done if its worker is killed"),
    ):
        affected = [name for name in task_names if not getattr(app.tasks[name], setting)]
        if affected:
            yield Error(
                f"Celery's {setting} is off for {', '.join(affected)}: {consequence}.",
                hint=f"Leave the tasks 'coordination.*' out of the annotation that sets {setting}. "
                "Your own tasks can keep theirs.",
                id="concord.E010",
            )
    if not_json := [name for name in task_names if app.tasks[name].serializer != "json"]:
        yield Error(
            f"The tasks {', '.join(not_json)} are not serialized as JSON.",
            hint="Leave the tasks 'coordination.*' out of the annotation that sets their "
            "serializer. Your own tasks can keep theirs.",
            id="concord.E011",
        )


def _check_json_is_accepted(app: Any, settings: Settings) -> Iterator[CheckMessage]:
    """Report a project that needs Concord's tasks, if their workers would reject them."""
    from coordination.base.celery_api import application, default_routes
    from coordination.connections.celery import serializers as celery_serializers

    serves_calls = bool(settings.continuations) or settings.has_callers
    if celery_serializers.accepts(app, "json") or app.conf.task_always_eager:
        return
    if celery_serializers.may_require_signatures(app):
        recovers = settings.atomic_databases and application.has_broker()
        if serves_calls or recovers or settings.participants or settings.peers:
            yield Error(
                f"Celery accepts only {sorted(app.conf.accept_content)}, which may sign its "
                "messages, but this project needs Concord's Celery tasks, which are JSON.",
                hint="Add 'json' to CELERY_ACCEPT_CONTENT. That also admits unsigned calls of "
                "your own tasks. COORDINATION['SIGNING'] signs those of Concord's.",
                id="concord.E011",
            )
    elif serves_calls and (queue := default_routes.foreign_queue(app)):
        yield Error(
            f"Concord's Celery tasks are JSON, but are routed to the queue {queue!r}, whose "
            f"workers accept only {sorted(app.conf.accept_content)}.",
            hint="Add 'json' to CELERY_ACCEPT_CONTENT, or route the tasks 'coordination.*' to "
            f"the queue '{settings.node}.call'.",
            id="concord.E011",
        )


def _op_id_ttl_error(settings: Settings, minimum_s: float) -> CheckMessage:
    return Error(
        f"COORDINATION['OP_ID_TTL'] is {settings.op_id_ttl_ms / 1000:g} s, less than {minimum_s:g} "
        "s. A message that the broker redelivers after that time would be applied twice.",
        hint="Set OP_ID_TTL to at least 24 hours, and longer than the broker's visibility_timeout.",
        id="concord.E012",
    )


def check_celery_queues(settings: Settings) -> Iterator[CheckMessage]:
    """Check that the project's workers can consume the queues that Concord sends to (W152)."""
    app = broker.celery_app()
    if app is None or app.conf.task_create_missing_queues or app.conf.task_always_eager:
        return
    from coordination.base.celery_api.routing import is_known

    nodes = {node for _, node in settings.participants}
    names = {f"{node}.{queue}" for node in nodes for queue in ("prepare", "finish")}
    if settings.peers:
        names |= {f"{node}.decide" for node in (settings.node, *settings.peers)}
    if missing := sorted(name for name in names if not is_known(name)):
        yield Warning(
            f"Celery's task_create_missing_queues is off, and task_queues lacks "
            f"{', '.join(missing)}. Concord sends to these queues, but this project's workers "
            "cannot consume them.",
            hint="Add them to CELERY_TASK_QUEUES. Declare another node's queues exactly as that "
            "node does. The workers of `concord run` consume them anyway.",
            id="concord.W152",
        )
