"""Say what the Celery outbox protects now, and name the routes and brokers that get less."""

from collections import defaultdict
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Any, Final

from coordination import conf
from coordination.celery_outbox.operator import outbox_coverage
from coordination.celery_outbox.operator.outbox_coverage import (
    CoverageFact,
    OutboxCoverage,
    Protection,
)
from coordination.connections.celery.bindings import RouteObstacle
from coordination.health.doctor import Probe, ProbeFinding

OUTBOX: Final = "celery outbox"
QUEUE: Final = "celery queue"
TRANSPORT: Final = "celery transport"
ROUTES: Final = "celery routes"
EVIDENCE: Final = "broker evidence"
NAMES_MAX: Final = 5

_FINDINGS: Final = {
    Protection.PROTECTED: ProbeFinding.PRESENT,
    Protection.UNPROTECTED: ProbeFinding.MISSING,
    Protection.LIMITED: ProbeFinding.NOTE,
    Protection.UNKNOWN: ProbeFinding.UNKNOWN,
}
_OBSTACLES: Final = {
    RouteObstacle.NO_QUEUE: "no queue that the app declares is certain to get them",
    RouteObstacle.SEVERAL_QUEUES: "the app's bindings lead to several queues",
    RouteObstacle.EXCHANGE_TYPE: "the exchange is neither direct nor topic",
    RouteObstacle.PROTOCOL_1: "task_protocol is 1",
}
_UNFOLLOWED: Final = (
    "These tasks commit with their transaction, and then end as handed_over. If the broker or a "
    "worker loses one, it is neither sent again nor shown as lost."
)
_OTHER_BROKER: Final = f"""\
With CELERY_OUTBOX, it gets:
- Tasks commit with their transaction, and are published after a crash or an outage.
- @once, a record of each run, and Send again for a failed task.
- If a worker dies, its task runs again with @once or acks_late, and is otherwise shown as lost.
It does not get:
- A sign that the broker has lost data. {outbox_coverage.WITHOUT_EVIDENCE}
- A sure queue length. If the transport counts too few, waiting tasks seem to have vanished.
- A confirm of each publish. A message counts as sent once the transport has returned.
- A mark on redeliveries. A duplicate of an acks_late task that is running or has failed starts.
- Workers' reports while the database is down. A running task may then be repeated or shown as lost.
- A search for workers without Concord. A task that one takes from your queue may run twice.
- Concord's Celery workers on demand. `concord run` starts them at once."""


def probe_coverage() -> Probe:
    """Say that the outbox is on. The parts are about the broker and each queue."""
    return _coverage_probe(outbox_coverage.read())


def unknown_coverage() -> Probe:
    """Return what stands in for the result of `probe_coverage` if that has failed."""
    return _coverage_probe(outbox_coverage.unknown("the check has failed or timed out"))


def probe_routes(app: Any) -> Probe:
    """List the routes that the outbox does not follow. The detail is empty if there is none."""
    # Only a site with the outbox pays for these.
    from coordination.workers.celery.worker import import_tasks

    with suppress(Exception):  # a module may need what only the workers' machines have
        import_tasks()
    tasks: dict[tuple[str, RouteObstacle], list[str]] = defaultdict(list)
    for name, route in _routes(app):
        for key in _obstacles(app, route):
            tasks[key] += [name] if name else []
    lines = [
        f"Messages {where}{_task_list(names)}: {_OBSTACLES[obstacle]}."
        for (where, obstacle), names in tasks.items()
    ]
    heading = "the Celery outbox does not follow these routes"
    return _note(ROUTES, [heading, *lines, _UNFOLLOWED] if lines else [])


def probe_transport(app: Any) -> Probe:
    """List what a broker other than Redis and RabbitMQ gets and lacks, without any I/O."""
    template = app.connection_for_write()
    if template.get_transport_cls().driver_type in ("redis", "amqp"):
        return _note(TRANSPORT, [])
    heading = f"the transport {template.transport_cls!r} is neither Redis nor RabbitMQ"
    return _note(TRANSPORT, [heading, _OTHER_BROKER])


def _coverage_probe(coverage: OutboxCoverage) -> Probe:
    def part(name: str, fact: CoverageFact) -> Probe:
        return Probe(name=name, answered=True, detail=fact.text, finding=_FINDINGS[fact.protection])

    parts = [part(EVIDENCE, coverage.broker), *(part(QUEUE, fact) for fact in coverage.queues)]
    patterns = conf.current().celery_outbox
    tasks = "all tasks" if patterns == ("*",) else f"the tasks {', '.join(patterns)}"
    # The setting alone protects nothing, so this line is no better than its parts.
    findings = {each.finding for each in parts}
    worst = (ProbeFinding.MISSING, ProbeFinding.UNKNOWN)
    finding = next((each for each in worst if each in findings), ProbeFinding.PRESENT)
    detail = f"is on, for {tasks}"
    return Probe(name=OUTBOX, answered=True, detail=detail, finding=finding, parts=tuple(parts))


def _routes(app: Any) -> Iterator[tuple[str, Mapping[str, Any]]]:
    """Yield each covered task's name and route, and then each queue, which a call may name."""
    from coordination.celery_outbox.sending.interception import covers

    routed = app.conf.task_routes if isinstance(app.conf.task_routes, Mapping) else {}
    for name in sorted({*app.tasks, *(name for name in routed if isinstance(name, str))}):
        if covers(name) and not name.startswith("celery."):
            task = app.tasks.get(name)
            options = dict(task._get_exec_options()) if task else {}
            try:
                route = app.amqp.router.route(options, name, (), {}, task)
            except Exception:  # noqa: BLE001, S112 - a project's router may need the call's arguments
                continue
            yield name, route
    for queue in list(app.amqp.queues.values()):
        yield "", {"queue": queue}


def _obstacles(app: Any, route: Mapping[str, Any]) -> Iterator[tuple[str, RouteObstacle]]:
    """Yield a description of the route and its obstacle, if it has one."""
    from coordination.connections.celery import routes as celery_routes

    queue = route.get("queue")
    if obstacle := celery_routes.obstacle_of(app, route):
        yield (
            "on every route" if obstacle is RouteObstacle.PROTOCOL_1 else _describe(route),
            obstacle,
        )
    elif queue is not None and (obstacle := celery_routes.obstacle_of_delay(app, queue)):
        yield f"with a countdown for the queue {queue.name!r}", obstacle


def _describe(route: Mapping[str, Any]) -> str:
    queue = route.get("queue")
    exchange = route.get("exchange") or getattr(queue, "exchange", "")
    key = route.get("routing_key") or getattr(queue, "routing_key", "")
    return f"to the exchange {getattr(exchange, 'name', exchange)!r} with the key {key!r}"


def _task_list(names: list[str]) -> str:
    more = f" and {len(names) - NAMES_MAX} more" if len(names) > NAMES_MAX else ""
    return f" ({', '.join(names[:NAMES_MAX])}{more})" if names else ""


def _note(name: str, lines: list[str]) -> Probe:
    return Probe(name=name, answered=True, detail="\n".join(lines), finding=ProbeFinding.NOTE)
