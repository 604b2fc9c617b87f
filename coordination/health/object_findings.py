"""Says which objects each health problem is about, for the rows and headlines that show them.

A page describes an object by its scopes. A lock has `lock=<key>` and `store=<alias>`, for example,
so it gets its own problems and those of its store.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from enum import StrEnum
from typing import Final, NamedTuple

from django.conf import settings
from django.utils.translation import pgettext_lazy

from coordination import conf
from coordination.connections.backend_settings import cache_aliases
from coordination.health.causes import Cause
from coordination.health.rules.task_links import store_of_backend
from coordination.health.rules.text_parts import (
    is_task_queue,
    queue_name,
    store_alias,
    task_queue_key,
    task_queue_name,
)
from coordination.health.types import Health, Problem
from coordination.queues.core.events import queue_key
from coordination.translatable import Text
from coordination.workers.heartbeats.types import ProcessKind
from coordination.workers.supervisor import project


class ScopeKind(StrEnum):
    """The kinds of thing that a problem can be about. Most are named by their record's key."""

    TRANSACTION = "transaction"
    LOCK = "lock"
    COUNTER = "counter"
    QUEUE = "queue"
    CACHE = "cache"
    STORE = "store"
    BEAT = "beat"
    SCHEDULE = "schedule"
    CELERY_QUEUE = "celery_queue"
    WAITING_IN = "waiting_in"
    """The Django tasks that wait in the queue with this name."""
    CELERY_WAITING_IN = "celery_waiting_in"
    """The Celery tasks that wait in the queue with this name."""
    PROCESS = "process"
    """The processes of one `ProcessKind`."""
    SYSTEM = "system"
    """`processes` for the background processes as a whole, or `broker`."""


class ObjectScope(NamedTuple):
    """One object, or a group of objects that share a problem."""

    kind: ScopeKind
    key: str


ALL_PROCESSES: Final = ObjectScope(ScopeKind.SYSTEM, "processes")
_BROKER: Final = ObjectScope(ScopeKind.SYSTEM, "broker")
_OBSERVERS: Final = ObjectScope(ScopeKind.PROCESS, ProcessKind.OBSERVE)

ScopeFinder = Callable[[Problem], Iterable[ObjectScope]]


@dataclass(frozen=True, slots=True, kw_only=True)
class ObjectFinding:
    """A problem or notice, as the objects that it is about show it."""

    problem: Problem
    scopes: tuple[ObjectScope, ...]
    label: Text
    """A word or two for a list's row."""
    repeats_state: bool
    """Whether an object's own state usually says the same, so that a page need not say it twice."""

    def is_about(self, scopes: Mapping[str, str]) -> bool:
        """Return whether the finding applies to the object with these keys, by `ScopeKind`."""
        return any(scopes.get(kind) == key for kind, key in self.scopes)


class _FindingRule(NamedTuple):
    label: Text
    finders: tuple[ScopeFinder, ...]
    repeats_state: bool


def object_findings(health: Health) -> list[ObjectFinding]:
    """Return the problems and notices that are about objects, worst first."""
    findings: list[ObjectFinding | None] = []
    for root in (*health.problems, *health.notices):
        of_root = _scopes(root)
        findings.append(_finding(root, of_root))
        # The root's text names its symptoms, so they are needed only for other objects.
        for symptom in root.symptoms:
            others = [scope for scope in _scopes(symptom) if scope not in of_root]
            findings.append(_finding(symptom, others))
    return sorted(filter(None, findings), key=_precedence)


def _scopes(problem: Problem) -> list[ObjectScope]:
    finders = RULES[problem.cause].finders if problem.cause in RULES else ()
    return list(dict.fromkeys(scope for find in finders for scope in find(problem)))


def _finding(problem: Problem, scopes: list[ObjectScope]) -> ObjectFinding | None:
    if not scopes:
        return None
    rule = RULES[problem.cause]
    return ObjectFinding(
        problem=problem, scopes=tuple(scopes), label=rule.label, repeats_state=rule.repeats_state
    )


def _precedence(finding: ObjectFinding) -> tuple[int, bool]:
    return -finding.problem.status.severity, finding.repeats_state


def _subject(kind: ScopeKind) -> ScopeFinder:
    return lambda problem: [ObjectScope(kind, problem.subject)]


def _always(*scopes: ObjectScope) -> ScopeFinder:
    return lambda _problem: scopes


def _affected(problem: Problem) -> Iterator[ObjectScope]:
    """Yield the objects that the problem itself names. Its symptoms are findings of their own."""
    named = (*problem.params.get("affected", ()), *problem.params.get("also_affected", ()))
    return (ObjectScope(ScopeKind(kind), key) for kind, key, _name in named if kind in ScopeKind)


def _stores_in_database(problem: Problem) -> Iterator[ObjectScope]:
    for store in conf.current().stores.values():
        if store.using == problem.subject:
            yield ObjectScope(ScopeKind.STORE, store.alias)


def _caches_on_server(problem: Problem) -> Iterator[ObjectScope]:
    """Yield every cache with the subject's LOCATION, because health checks only one of them."""
    location = settings.CACHES.get(problem.subject, {}).get("LOCATION")
    for alias in cache_aliases():
        if settings.CACHES[alias].get("LOCATION") == location:
            yield ObjectScope(ScopeKind.CACHE, alias)


def _write_back_caches(_problem: Problem) -> Iterator[ObjectScope]:
    return (ObjectScope(ScopeKind.CACHE, alias) for alias in cache_aliases("WriteBackCache"))


def _waiting_tasks(problem: Problem) -> Iterator[ObjectScope]:
    if is_task_queue(problem.subject):
        yield ObjectScope(ScopeKind.WAITING_IN, task_queue_name(problem.subject))


def _unserved_task_queues(problem: Problem) -> Iterator[ObjectScope]:
    queues = project.task_queues()
    if name := queue_name(problem.subject):
        queues = {store_alias(problem.subject): [name]}
    for backend, names in queues.items():
        for name in names:
            yield ObjectScope(ScopeKind.QUEUE, task_queue_key(store_of_backend(backend), name))
            yield ObjectScope(ScopeKind.WAITING_IN, name)


def _outbox_target(problem: Problem) -> Iterator[ObjectScope]:
    if queue := problem.params.get("queue"):
        yield ObjectScope(ScopeKind.QUEUE, queue_key(problem.params["store"], queue))


def _rule(label: Text, *finders: ScopeFinder, repeats_state: bool = False) -> _FindingRule:
    return _FindingRule(label, finders, repeats_state)


_QUEUE: Final = _subject(ScopeKind.QUEUE)
_CELERY_QUEUE: Final = _subject(ScopeKind.CELERY_QUEUE)
_PROCESSES: Final = _always(ALL_PROCESSES)
_NO_WORKER: Final = pgettext_lazy("finding", "No worker")
_NO_CONSUMER: Final = pgettext_lazy("finding", "No consumer")
_STOPPED: Final = pgettext_lazy("finding", "Stopped")
_STUCK: Final = pgettext_lazy("finding", "Stuck")
_FAILING: Final = pgettext_lazy("finding", "Failing")
_STORE_PROBLEM: Final = pgettext_lazy("finding", "Store problem")
_MISSING_WORKER: Final = _rule(_NO_WORKER, _PROCESSES, _affected, repeats_state=True)

RULES: Final[Mapping[Cause, _FindingRule]] = {
    Cause.DATABASE_UNREACHABLE: _rule(_STORE_PROBLEM, _stores_in_database),
    Cause.STORE_UNREACHABLE: _rule(_STORE_PROBLEM, _subject(ScopeKind.STORE)),
    Cause.CACHE_UNREACHABLE: _rule(pgettext_lazy("finding", "Redis problem"), _caches_on_server),
    Cause.BROKER_UNREACHABLE: _rule(
        pgettext_lazy("finding", "Broker problem"), _always(_BROKER), _PROCESSES
    ),
    Cause.ALL_PROCESSES_MISSING: _rule(_STOPPED, _PROCESSES),
    Cause.PREPARE_WORKER_MISSING: _MISSING_WORKER,
    Cause.FINISH_WORKER_MISSING: _MISSING_WORKER,
    Cause.CALL_WORKER_MISSING: _MISSING_WORKER,
    Cause.PARTICIPANT_WORKER_MISSING: _MISSING_WORKER,
    Cause.SWEEPER_MISSING: _rule(_STOPPED, _PROCESSES),
    Cause.OBSERVER_MISSING: _rule(_STOPPED, _PROCESSES),
    Cause.OBSERVER_LAGGING: _rule(
        pgettext_lazy("finding", "Behind"), _always(ALL_PROCESSES, _OBSERVERS)
    ),
    Cause.NEWER_FORMAT: _rule(
        pgettext_lazy("finding", "Old release"), _always(ALL_PROCESSES, _OBSERVERS)
    ),
    Cause.FLUSHER_MISSING: _rule(
        pgettext_lazy("finding", "No flusher"), _PROCESSES, _write_back_caches
    ),
    Cause.TASK_WORKER_MISSING: _rule(_NO_WORKER, _PROCESSES, _unserved_task_queues),
    Cause.CONSUMER_STOPPED: _rule(_NO_CONSUMER, _PROCESSES, _QUEUE),
    Cause.QUEUE_STALLED: _rule(pgettext_lazy("finding", "Stalled"), _QUEUE, _waiting_tasks),
    Cause.CONSUMER_MISSING: _rule(_NO_CONSUMER, _QUEUE, _waiting_tasks),
    Cause.DATA_LOST: _rule(pgettext_lazy("finding", "Data lost"), _affected),
    Cause.VERDICT_VIOLATED: _rule(
        pgettext_lazy("finding", "Violation"), _affected, repeats_state=True
    ),
    Cause.IN_DOUBT: _rule(pgettext_lazy("finding", "In doubt"), _affected, repeats_state=True),
    Cause.STUCK: _rule(_STUCK, _affected, repeats_state=True),
    Cause.HEURISTIC: _rule(pgettext_lazy("finding", "Heuristic"), _affected, repeats_state=True),
    Cause.DEADLOCK: _rule(pgettext_lazy("finding", "Deadlocked"), _affected),
    Cause.LOCK_STUCK: _rule(_STUCK, _subject(ScopeKind.LOCK)),
    Cause.CACHE_UNFLUSHED: _rule(
        pgettext_lazy("finding", "Not flushed"), _subject(ScopeKind.CACHE)
    ),
    Cause.CACHE_DEAD_LETTERS: _rule(
        pgettext_lazy("finding", "Rejected writes"), _subject(ScopeKind.CACHE)
    ),
    Cause.OUTBOX_STALLED: _rule(pgettext_lazy("finding", "Outbox stalled"), _outbox_target),
    Cause.CELERY_WORKER_MISSING: _rule(
        _NO_WORKER,
        _PROCESSES,
        _CELERY_QUEUE,
        _subject(ScopeKind.CELERY_WAITING_IN),
        repeats_state=True,
    ),
    Cause.CELERY_TASKS_HELD: _rule(pgettext_lazy("finding", "Held tasks"), _CELERY_QUEUE),
    Cause.CELERY_TASKS_LOST: _rule(pgettext_lazy("finding", "Lost tasks"), _CELERY_QUEUE),
    Cause.CELERY_BEAT_STOPPED: _rule(_STOPPED, _PROCESSES, _subject(ScopeKind.BEAT)),
    Cause.CELERY_BEAT_FAILING: _rule(_FAILING, _PROCESSES, _subject(ScopeKind.BEAT)),
    Cause.SCHEDULE_OVERDUE: _rule(
        pgettext_lazy("finding", "Overdue"), _subject(ScopeKind.SCHEDULE), repeats_state=True
    ),
    Cause.SCHEDULE_FAILED: _rule(_FAILING, _subject(ScopeKind.SCHEDULE)),
    Cause.QUEUE_FAILING: _rule(_FAILING, _QUEUE, repeats_state=True),
    Cause.BACKLOG: _rule(pgettext_lazy("finding", "Backlog"), _QUEUE, repeats_state=True),
    Cause.DEAD_LETTERS: _rule(pgettext_lazy("finding", "Dead letters"), _QUEUE, repeats_state=True),
    Cause.LONG_POSTPONED: _rule(pgettext_lazy("finding", "Long postponed"), _QUEUE),
}
"""The causes that are about objects. A test lists the others, so that none is forgotten."""
