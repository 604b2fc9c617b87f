"""Decides which background processes a project needs. The functions here are pure."""

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import StrEnum
from typing import Final

from coordination.workers.heartbeats.types import (
    ProcessKind,
    ProcessStatus,
    SkippedModule,
    WaitingWorker,
)


class Role(StrEnum):
    """A kind of background process that `concord run` can start."""

    PREPARE = "prepare"
    FINISH = "finish"
    CALL = "call"
    SWEEP = "sweep"
    OBSERVE = "observe"
    FLUSH = "flush"
    TASKS = "tasks"
    CONSUME = "consume"


QUEUE_SUFFIXES: Final = {
    Role.PREPARE: ("prepare",),
    Role.FINISH: ("finish", "decide"),
    Role.CALL: ("call",),
}
"""For each role that is a Celery worker, the suffixes of the Celery queues that it consumes.

A prepared transaction branch holds locks, so commits and rollbacks have a worker of their own and
never wait behind prepare tasks.
"""
CONCURRENCY: Final = {Role.PREPARE: 4, Role.FINISH: 2, Role.CALL: 2, Role.TASKS: 4}
SIZED: Final = (*CONCURRENCY, Role.CONSUME)
"""The roles whose concurrency can be set. By default, a consumer's is that of its declaration."""
STOPPED_FIRST: Final = frozenset({Role.PREPARE, Role.CALL, Role.TASKS, Role.CONSUME})
"""The roles that take on new work, and so are stopped first at shutdown.

While they drain, the other roles keep running to finish, flush and record that work.
"""
STANDBY_HOSTS: Final = (Role.SWEEP, Role.OBSERVE, Role.FLUSH)
"""The roles that can watch the queues of the waiting workers, because they never fork."""
UNWIND_S: Final = 4.0
"""How long before the end of the drain tasks are interrupted, unless that is over half of it."""
PURPOSES: Final = {
    Role.PREPARE: "runs the participants of transactions",
    Role.FINISH: "commits and rolls back prepared branches",
    Role.CALL: "serves the Celery API",
    Role.SWEEP: "recovers interrupted work, relays outboxes and runs schedules",
    Role.OBSERVE: "updates the dashboard and audits the guarantees",
    Role.FLUSH: "writes the changes of write-back caches to the database",
    Role.TASKS: "runs Django's tasks",
    Role.CONSUME: "runs a declared consumer",
}
CHECK_IDS: Final = dict.fromkeys(Role, "concord.W180") | {
    Role.OBSERVE: "concord.W145",
    Role.SWEEP: "concord.W148",
}
"""For each role, the id of the system check that warns when no such process is running."""
_KINDS: Final = {
    Role.SWEEP: ProcessKind.SWEEP,
    Role.OBSERVE: ProcessKind.OBSERVE,
    Role.FLUSH: ProcessKind.FLUSH,
    Role.TASKS: ProcessKind.PERFORM,
    Role.CONSUME: ProcessKind.CONSUME,
}


@dataclass(frozen=True, slots=True, kw_only=True)
class ProjectFacts:
    """The parts of a project's settings that determine its processes."""

    node: str
    has_broker: bool = False
    has_postgresql: bool = False
    """Whether the coordinator's database is PostgreSQL."""
    has_peers: bool = False
    has_worker_participants: bool = False
    """Whether PARTICIPANTS assigns any participant to this node's workers."""
    has_callers: bool = False
    """Whether SIGNING lists other services that call this node's tasks."""
    has_write_back_cache: bool = False
    task_queues: Mapping[str, Collection[str]] = field(default_factory=dict)
    """The queue names (QUEUES) of each `QueueBackend` in Django's TASKS setting, by
    backend alias.
    """
    consumers: Mapping[tuple[str, str], str] = field(default_factory=dict)
    """The dotted path of each declared consumer's handler, by store and queue."""
    has_celery_app: bool = False
    has_celery_tasks: bool = False
    """Whether the project defines Celery tasks of its own."""
    has_celery_outbox: bool = False
    default_queue: str = "celery"
    """The queue to which Celery sends the project's own tasks."""
    worker_concurrency: int | None = None
    """The value of CELERY_WORKER_CONCURRENCY."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ProcessSpec:
    """One process to keep running."""

    name: str
    role: Role
    arguments: tuple[str, ...]
    """The arguments after `manage.py concord`."""
    detail: str = ""
    waiting: WaitingWorker | None = None
    """Set for a Celery worker that has no process until its first task arrives."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RunPlan:
    """The processes that `concord run` will start, and the reason for each one that it skips."""

    processes: tuple[ProcessSpec, ...]
    skipped: Mapping[str, str]
    unused: tuple[Role, ...]
    """The skipped roles that the options or the settings do not call for."""
    standby_host: Role | None = None
    """The role whose process watches the queues of the waiting workers, if there are any."""
    notes: tuple[str, ...] = ()
    """What the processes do for the site's own Celery tasks."""

    def summarize(self) -> list[str]:
        """Like `describe`, with one line for all waiting workers and one for all unused roles."""
        started = tuple(each for each in self.processes if not each.waiting)
        mistakes = {name: why for name, why in self.skipped.items() if name not in self.unused}
        lines = replace(self, processes=started, skipped=mistakes).describe()
        if waiting := ", ".join(each.name for each in self.processes if each.waiting):
            lines.append(f"on demand: {waiting} (no process until a task for Concord arrives)")
        if self.unused:
            lines.append(f"unused roles: {', '.join(self.unused)} (--dry-run shows why)")
        return lines

    def describe(self) -> list[str]:
        """Return the plan as lines of text: each process's purpose, or why it is not started."""
        rows = [(each.name, f"{PURPOSES[each.role]}{each.detail}") for each in self.processes]
        rows += [(name, f"not started: {reason}") for name, reason in self.skipped.items()]
        width = max(len(name) for name, _ in rows)
        return [*self.notes, *(f"{name:<{width}}  {text}" for name, text in rows)]


def why_not_needed(role: Role, facts: ProjectFacts) -> str | None:
    """Return why the project does not need this kind of background process, or None if it does."""
    no_postgresql = "the database of transactions and records is not PostgreSQL"
    if role in QUEUE_SUFFIXES and not facts.has_broker:
        fallback = "; sweep recovers transactions itself" if facts.has_postgresql else ""
        return f"Celery has no broker (CELERY_BROKER_URL){'' if role is Role.CALL else fallback}"
    if role in (Role.PREPARE, Role.FINISH) and not (facts.has_postgresql or facts.has_peers):
        return no_postgresql
    if role is Role.OBSERVE and not facts.has_postgresql:
        return no_postgresql
    if role is Role.FLUSH and not facts.has_write_back_cache:
        return "CACHES has no WriteBackCache"
    if role is Role.TASKS and not facts.task_queues:
        return "TASKS has no QueueBackend"
    if role is Role.CONSUME and not facts.consumers:
        return "no imported module has a @consumer; put it in an app's consumers.py"
    return None


def needed_roles(facts: ProjectFacts) -> list[Role]:
    """Return the kinds of background process that must be running for this project to work."""
    # Without PostgreSQL, many projects have no work for a sweeper.
    needs_sweeper = facts.has_postgresql or facts.has_celery_outbox
    optional = on_demand_roles(facts) + ([] if needs_sweeper else [Role.SWEEP])
    return [role for role in Role if why_not_needed(role, facts) is None and role not in optional]


def on_demand_roles(facts: ProjectFacts) -> list[Role]:
    """Return the Celery workers that the project can run, but that its settings give no work."""
    runs_branches = facts.has_worker_participants or facts.has_peers
    used = {Role.PREPARE: runs_branches, Role.FINISH: runs_branches, Role.CALL: facts.has_callers}
    return [role for role in used if not used[role] and why_not_needed(role, facts) is None]


def has_role(process: ProcessStatus, role: Role, node: str) -> bool:
    """Return whether the process does the work of this role."""
    if role in QUEUE_SUFFIXES:
        return queues_of(role, node)[0] in process.queues
    return process.kind is _KINDS[role]


def queues_of(role: Role, node: str) -> list[str]:
    """Return the names of the Celery queues that a worker with this role consumes."""
    return [f"{node}.{suffix}" for suffix in QUEUE_SUFFIXES[role]]


def all_queues(node: str) -> set[str]:
    """Return the names of the Celery queues of all roles."""
    return {queue for role in QUEUE_SUFFIXES for queue in queues_of(role, node)}


def plan(
    facts: ProjectFacts,
    *,
    instance: str,
    only: Collection[Role] = (),
    excluded: Collection[Role] = (),
    concurrency: Mapping[Role, int] | None = None,
    extra_queues: Sequence[str] = (),
    skipped_modules: Sequence[SkippedModule] = (),
    drain_s: float | None = None,
) -> RunPlan:
    """Decide which background processes `concord run` starts for this project.

    `instance` ends the Celery workers' names, to make them unique to this supervisor.
    """
    sizes = dict(CONCURRENCY)
    if facts.worker_concurrency:
        sizes |= dict.fromkeys(QUEUE_SUFFIXES, facts.worker_concurrency)
    sizes |= concurrency or {}
    processes: list[ProcessSpec] = []
    skipped: dict[str, str] = {}
    unused: dict[Role, str] = {}
    for role in Role:
        if only and role not in only:
            unused[role] = "not in --only"
        elif role in excluded:
            unused[role] = "in --except"
        elif (reason := why_not_needed(role, facts)) is not None:
            unused[role] = reason
        elif role in QUEUE_SUFFIXES:
            name, size = f"{role}-{instance}", sizes[role]
            may_wait = not only and role in on_demand_roles(facts)
            processes.append(
                _celery_worker(role, facts, name, size, extra_queues, may_wait=may_wait)
            )
        elif role is Role.TASKS:
            for alias, queues in facts.task_queues.items():
                name = role if alias == "default" else f"{role}.{alias}"
                if queues:
                    processes.append(_task_worker(name, alias, queues, sizes[role], drain_s))
                else:
                    skipped[name] = f"TASKS[{alias!r}]['QUEUES'] is empty; list the queues there"
        elif role is Role.CONSUME:
            processes += _consumers(facts, sizes.get(role))
        else:
            processes.append(ProcessSpec(name=role, role=role, arguments=(role,)))
    skipped |= {f"module {found.module}": found.reason for found in skipped_modules}
    skipped = {str(role): why for role, why in unused.items()} | skipped
    host = next((role for role in STANDBY_HOSTS if role not in unused), None)
    return RunPlan(
        processes=tuple(processes if host else map(_with_own_standby, processes)),
        skipped=skipped,
        unused=tuple(unused),
        standby_host=host if any(process.waiting for process in processes) else None,
        notes=tuple(_notes(facts, unused, extra_queues)),
    )


def _notes(
    facts: ProjectFacts, unused: Collection[Role], extra_queues: Sequence[str]
) -> Iterator[str]:
    if facts.has_celery_outbox and Role.SWEEP in unused:
        yield "The Celery outbox is on. It needs a sweeper, which this command does not start."
    elif facts.has_celery_outbox:
        yield "The Celery outbox is on. sweep will say when it is ready to notice a broker's loss."
    consumed = (*queues_of(Role.CALL, facts.node), *extra_queues)
    if facts.has_celery_app and Role.CALL not in unused and facts.default_queue not in consumed:
        yield f"Your own tasks need your own worker, or --queues {facts.default_queue}."


def _with_own_standby(process: ProcessSpec) -> ProcessSpec:
    """Let a waiting worker watch its own queues, because no other role can."""
    if process.waiting is None:
        return process
    return replace(process, arguments=(*process.arguments, "--on-demand"), waiting=None)


def _celery_worker(
    role: Role,
    facts: ProjectFacts,
    name: str,
    size: int,
    extra_queues: Sequence[str],
    *,
    may_wait: bool,
) -> ProcessSpec:
    queues = queues_of(role, facts.node)
    if role is Role.CALL:
        # Without an app of its own, the project has no other way to start a worker for its tasks.
        if facts.has_celery_tasks and not facts.has_celery_app:
            queues.append(facts.default_queue)
        queues += extra_queues
    names = list(dict.fromkeys(queues))
    options = (f"--queues={','.join(names)}", f"--concurrency={size}")
    # A worker of the project's own queues must answer the project's pings.
    waits = may_wait and queues == queues_of(role, facts.node) and facts.default_queue not in queues
    start = ", on demand" if waits else ""
    return ProcessSpec(
        name=role,
        role=role,
        arguments=("worker", *options, f"--hostname={name}"),
        detail=f"{start} (queues: {', '.join(names)}; concurrency {size})",
        waiting=WaitingWorker(name=name, queues=tuple(names), slots=size) if waits else None,
    )


def _task_worker(
    name: str, alias: str, queues: Collection[str], size: int, drain_s: float | None
) -> ProcessSpec:
    options = [f"--backend={alias}", f"--concurrency={size}"]
    if drain_s is not None:
        options.append(f"--interrupt-after={max(drain_s - UNWIND_S, drain_s / 2):g}")
    return ProcessSpec(
        name=name,
        role=Role.TASKS,
        arguments=("run-tasks", *options),
        detail=f" (queues: {', '.join(sorted(queues))}; concurrency {size} each)",
    )


def _consumers(facts: ProjectFacts, size: int | None) -> list[ProcessSpec]:
    """Return a process for each consumer, so that a crash in one costs the others nothing."""
    queues = [queue for _, queue in facts.consumers]
    options = [] if size is None else [f"--concurrency={size}"]
    return [
        ProcessSpec(
            name=f"{Role.CONSUME}.{queue}" + (f".{store}" if queues.count(queue) > 1 else ""),
            role=Role.CONSUME,
            arguments=("consume", f"--using={store}", *options, "--", queue),
            detail=f" ({path})",
        )
        for (store, queue), path in facts.consumers.items()
    ]
