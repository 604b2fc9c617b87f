"""Finds and describes background processes that are missing or lagging."""

from collections.abc import Collection, Iterator, Sequence
from dataclasses import replace
from typing import Any, Final

from django.utils.text import format_lazy
from django.utils.translation import gettext_lazy as _
from django.utils.translation import ngettext_lazy

from coordination.health import thresholds
from coordination.health.causes import (
    ROLE_CAUSES,
    TRANSACTION_CAUSES,
    UNFINISHED_CAUSES,
    Cause,
    HealthStatus,
)
from coordination.health.core.peer_rules import evidence_ms, find_silent_peers
from coordination.health.facts import HealthFacts, ObjectSample
from coordination.health.findings import AffectedObject, PageLink, ProblemDescription, RawProblem
from coordination.health.rules.definitions import CauseDefinition, Params, RuleSet
from coordination.health.rules.text_parts import concord_command, queue_label, queue_name
from coordination.health.rules.transaction_problems import UNFINISHED_LINK
from coordination.translatable import Text, join_sentences
from coordination.workers.heartbeats.types import SILENT_MS, LastHeartbeat, ProcessStatus
from coordination.workers.supervisor.roles import CHECK_IDS, Role, has_role

_WORKERS_LINK: Final = PageLink(_("View workers"), "workers")


def _find(facts: HealthFacts) -> list[RawProblem]:
    """Return a problem for each required background process that is missing or lagging."""
    needed = [each for role in Role if _is_needed(role, facts) for each in _processes(role, facts)]
    problems = [
        replace(_allow_restart(problem, role, own_facts), subject=subject)
        for role, subject, own_facts in needed
        if (problem := _check_role(role, own_facts))
    ]
    missing = [
        each
        for each in problems
        if each.cause in ROLE_CAUSES.values() and each.status is not HealthStatus.OK
    ]
    if len(missing) == len(needed) > 1 and facts.heartbeats is not None:
        since_ms = max((each.since_ms for each in missing if each.since_ms), default=None)
        cause = Cause.ALL_PROCESSES_MISSING
        problems.append(RawProblem(cause=cause, status=HealthStatus.DEGRADED, since_ms=since_ms))
    return [*problems, *_participant_workers(facts), *_silent_peers(facts)]


def role_states(
    facts: HealthFacts, problems: Sequence[RawProblem], *, unproven: Sequence[RawProblem]
) -> dict[Role, bool | None]:
    """Return the value of `Health.roles`. Some of the `problems` may be `unproven`."""
    causes = {each.cause for each in problems if each not in unproven}
    doubts = {each.cause for each in unproven}
    states: dict[Role, bool | None] = {}
    for role in Role:
        if _is_needed(role, facts):
            is_seen = ROLE_CAUSES[role] not in doubts and all(
                _is_seen(role, own_facts) for _role, _queue, own_facts in _processes(role, facts)
            )
            states[role] = ROLE_CAUSES[role] not in causes and (is_seen or None)
    return states


def _is_seen(role: Role, facts: HealthFacts) -> bool:
    if role is Role.OBSERVE and facts.heartbeats is None:
        return facts.coordinator is not None
    return any(not last.is_silent for last in _heartbeats(role, facts))


def is_observer_starting(facts: HealthFacts) -> bool:
    """Return whether every running observer has only just started."""
    ages = [each.report.up_ms for each in _heartbeats(Role.OBSERVE, facts) if not each.is_silent]
    return bool(ages) and max(ages) < thresholds.OBSERVER_START_MS


def _processes(role: Role, facts: HealthFacts) -> list[tuple[Role, str, HealthFacts]]:
    """Return the role, subject and relevant facts of each process that the role must have."""
    queues: Sequence[str] = ("",)
    if role is Role.CONSUME:
        queues = facts.needs.consumers
    elif role is Role.TASKS and _is_seen(role, facts):  # otherwise, one problem covers all queues
        queues = facts.needs.task_queues or queues
    return [(role, queue, _own_facts(role, queue, facts)) for queue in queues]


def _own_facts(role: Role, queue: str, facts: HealthFacts) -> HealthFacts:
    """Return the facts with only the reports of this role, and of `queue` unless it is empty."""

    def own(reports: Sequence[LastHeartbeat]) -> list[LastHeartbeat]:
        of_role = [last for last in reports if has_role(last.report, role, facts.needs.node)]
        return [last for last in of_role if not queue or _serves(last.report, queue)]

    heartbeats = None if facts.heartbeats is None else own(facts.heartbeats)
    return replace(facts, heartbeats=heartbeats, shutdowns=own(facts.shutdowns))


def _serves(process: ProcessStatus, queue: str) -> bool:
    if process.consumes:
        return process.consumes == queue
    return queue in process.task_queues


def _heartbeats(role: Role, facts: HealthFacts) -> list[LastHeartbeat]:
    return [
        each for each in facts.heartbeats or () if has_role(each.report, role, facts.needs.node)
    ]


def _is_needed(role: Role, facts: HealthFacts) -> bool:
    if role in facts.needs.on_demand_roles:
        return role in facts.waiting_tasks or bool(_heartbeats(role, facts))
    return role in facts.needs.roles


def _allow_restart(problem: RawProblem, role: Role, facts: HealthFacts) -> RawProblem:
    """Date a missing role from its clean shutdown, and make it a notice if that is recent."""
    own = [each.ago_ms for each in facts.shutdowns]
    if problem.cause is not ROLE_CAUSES[role] or not own:
        return problem
    ago_ms = min(own)
    if any(each.ago_ms < ago_ms for each in _heartbeats(role, facts)):
        return problem  # a later process has crashed
    status = HealthStatus.OK if ago_ms < thresholds.RESTART_MS else problem.status
    # Without `was_shut_down`, the incident does not wait for the restart a second time.
    return replace(problem, status=status, since_ms=facts.now_ms - ago_ms, was_shut_down=False)


def _check_role(role: Role, facts: HealthFacts) -> RawProblem | None:
    if role is Role.OBSERVE and facts.coordinator is not None:
        return _check_observer(facts)
    if facts.heartbeats is not None:
        own = _heartbeats(role, facts)
        if any(not each.is_silent for each in own):
            return None
        return _missing(role, facts, since_ms=_last_heartbeat_ms(own, facts))
    # Without heartbeats, only work that is left undone shows that a process is missing.
    tasks = facts.waiting_tasks.get(role)
    if tasks and facts.now_ms - tasks.since_ms > thresholds.BACKLOG_MS:
        return _missing(role, facts, since_ms=tasks.since_ms)
    if (coordinator := facts.coordinator) is None:
        return None
    if role is Role.SWEEP and coordinator.sweep_overdue_ms > thresholds.SWEEP_OVERDUE_MS:
        return _missing(role, facts, since_ms=coordinator.now_ms - coordinator.sweep_overdue_ms)
    if role is Role.PREPARE and (waiting := coordinator.unclaimed.get(facts.needs.node)):
        return _missing(role, facts, since_ms=waiting.since_ms, affected=waiting.objects)
    return None


def _missing(role: Role, facts: HealthFacts, *, since_ms: int | None, **params: Any) -> RawProblem:
    # The sweeper does the finish worker's job too, only later. A project may never send a call.
    runs_participants = role is Role.PREPARE and facts.needs.node in facts.needs.participant_nodes
    stops_work = runs_participants or role in (Role.FLUSH, Role.TASKS, Role.CONSUME)
    return RawProblem(
        cause=ROLE_CAUSES[role],
        status=HealthStatus.DOWN if stops_work else HealthStatus.DEGRADED,
        params=params,
        since_ms=since_ms,
    )


def _check_observer(facts: HealthFacts) -> RawProblem | None:
    assert facts.coordinator is not None
    progress = facts.coordinator.observer
    if not progress.is_stale:
        return None
    own = _heartbeats(Role.OBSERVE, facts)
    # Half the limit, because a stopped process's last heartbeat may be newer than its last batch.
    is_alive = any(each.ago_ms < SILENT_MS // 2 for each in own)
    if progress.is_stopped and not is_alive:
        # A crash leaves a heartbeat from the time of the last report. A clean shutdown removes it.
        has_crashed = any(each.ago_ms < (progress.age_ms or 0) + SILENT_MS for each in own)
        missing = _missing(Role.OBSERVE, facts, since_ms=progress.as_of_ms, age_ms=progress.age_ms)
        return replace(missing, was_shut_down=facts.heartbeats is not None and not has_crashed)
    is_far_behind = (progress.age_ms or 0) > thresholds.OBSERVER_LAG_MS
    return RawProblem(
        cause=Cause.OBSERVER_LAGGING,
        status=HealthStatus.DEGRADED if is_far_behind else HealthStatus.OK,
        params={"age_ms": progress.age_ms},
        since_ms=progress.as_of_ms,
    )


def _participant_workers(facts: HealthFacts) -> Iterator[RawProblem]:
    """Yield a problem for each other node (service) whose `<node>.prepare` queue has no worker.

    That Celery worker runs the node's transaction participants. It usually sends its heartbeats
    under its own node's name, so this node may never see them, and their absence proves nothing.
    The worker counts as missing in two cases: its heartbeats were seen and have stopped, or none
    were seen and the requests in its queue are not being received.
    """
    unclaimed = {} if facts.coordinator is None else facts.coordinator.unclaimed
    for node in sorted(facts.needs.participant_nodes - {facts.needs.node}):
        queue = f"{node}.prepare"
        workers = [each for each in facts.heartbeats or () if queue in each.report.queues]
        if (workers or node in unclaimed) and all(each.is_silent for each in workers):
            waiting = unclaimed.get(node, ObjectSample())
            yield RawProblem(
                cause=Cause.PARTICIPANT_WORKER_MISSING,
                subject=queue,
                status=HealthStatus.DOWN,
                params={"affected": waiting.objects},
                since_ms=_last_heartbeat_ms(workers, facts) or waiting.since_ms,
            )


def _silent_peers(facts: HealthFacts) -> Iterator[RawProblem]:
    if facts.coordinator is None:
        return
    for node, waits in find_silent_peers(facts.coordinator.peer_waits).items():
        affected = {wait.gid: AffectedObject("transaction", wait.gid, wait.name) for wait in waits}
        has_timeouts = any(wait.has_timed_out for wait in waits)
        yield RawProblem(
            cause=Cause.PARTICIPANT_WORKER_MISSING,
            subject=f"{node}.prepare",
            status=HealthStatus.DOWN if has_timeouts else HealthStatus.DEGRADED,
            params={"peer": node, "affected": list(affected.values())[: thresholds.AFFECTED_MAX]},
            since_ms=waits[0].asked_ms,
            evidence_ms=evidence_ms(waits),
        )


def _last_heartbeat_ms(heartbeats: Sequence[LastHeartbeat], facts: HealthFacts) -> int | None:
    return max((facts.now_ms - each.ago_ms for each in heartbeats), default=None)


_ROLE_TEXTS: Final = {
    Role.PREPARE: (
        _("The prepare worker is not running"),
        _("Transactions with participants in workers abort at their deadline."),
    ),
    Role.FINISH: (
        _("The finish worker is not running"),
        _("Decided transactions may stay unapplied, and keep their row locks."),
    ),
    Role.CALL: (
        _("The call worker is not running"),
        _("Calls by task name and tasks that wait for a lock do not run."),
    ),
    Role.SWEEP: (
        _("The sweeper is not running"),
        _("Work that a crash or a lost message interrupts is not finished."),
    ),
    Role.OBSERVE: (
        _("The observer is not running"),
        _("Nothing is audited, and the dashboard is not updated. Your data is not affected."),
    ),
    Role.FLUSH: (
        _("The cache flusher is not running"),
        _("The changes of write-back caches do not reach the database."),
    ),
    Role.TASKS: (
        _("The task worker is not running"),
        _("Django's tasks wait in their queues."),
    ),
}


def _describe_role(role: Role) -> ProblemDescription:
    title, effect = _ROLE_TEXTS[role]
    fix = _("Start the process. If it should be running, restart it and read its log.")
    command = concord_command("run", "--only", role)
    return ProblemDescription(title, effect, fix, command, link=_WORKERS_LINK)


def _describe_all_processes(_subject: str, _params: Params) -> ProblemDescription:
    return ProblemDescription(
        _("No background process is running"),
        _("Interrupted work is not recovered."),
        _("Start Concord's background processes, and keep them running."),
        concord_command("run"),
        link=_WORKERS_LINK,
    )


def _describe_task_worker(queue: str, _params: Params) -> ProblemDescription:
    description = _describe_role(Role.TASKS)
    if not queue:
        return description
    title = format_lazy(_("No task worker runs the queue {name}"), name=queue_name(queue))
    return description._replace(title=title)


def _describe_consumer(key: str, _params: Params) -> ProblemDescription:
    return ProblemDescription(
        format_lazy(_("The consumer of the queue {name} is not running"), name=queue_label(key)),
        _("The queue's messages are not handled."),
        _("Start the process. If it should be running, restart it and read its log."),
        concord_command("run", "--only", "consume"),
        link=_WORKERS_LINK,
    )


def _describe_peer(node: str) -> ProblemDescription:
    fix = _(
        "Start the workers of the project {name}, with manage.py concord run there. If they are "
        "running, read their log, and check that both projects share the broker and a key in PEERS."
    )
    return ProblemDescription(
        format_lazy(_("The project {name} does not answer"), name=node),
        _("Transactions with a participant in that project abort or cannot finish."),
        format_lazy(fix, name=node),
        link=UNFINISHED_LINK,
    )


def _describe_participant_worker(queue: str, params: Params) -> ProblemDescription:
    if "peer" in params:
        return _describe_peer(params["peer"])
    return ProblemDescription(
        format_lazy(_("No worker consumes the queue {name}"), name=queue),
        _("Transactions with a participant on that node wait, and abort at their deadline."),
        _("Start a worker in the project that has the participant."),
        concord_command("worker", "--queues", queue),
        link=_WORKERS_LINK,
    )


def _describe_observer_missing(_subject: str, params: Params) -> ProblemDescription:
    description = _describe_role(Role.OBSERVE)
    return description._replace(effect=join_sentences(_data_age(params), description.effect))


def _describe_observer_lagging(_subject: str, params: Params) -> ProblemDescription:
    return ProblemDescription(
        _("The observer is behind"),
        join_sentences(_data_age(params), _("Some problems cannot be detected meanwhile.")),
        _("Wait for it to catch up. If it does not, read its log and give it more CPU."),
    )


def _data_age(params: Params) -> Text:
    if params.get("age_ms") is None:
        return _("The dashboard has no data yet.")
    seconds = params["age_ms"] // 1000
    if seconds < 120:
        count = seconds
        text = ngettext_lazy(
            "The data is {count} second old.", "The data is {count} seconds old.", count
        )
    elif seconds < 7200:
        count = seconds // 60
        text = ngettext_lazy(
            "The data is {count} minute old.", "The data is {count} minutes old.", count
        )
    else:
        count = seconds // 3600
        text = ngettext_lazy(
            "The data is {count} hour old.", "The data is {count} hours old.", count
        )
    return format_lazy(text, count=count)


def _role(role: Role, *, explains: Collection[Cause] = ()) -> CauseDefinition:
    """Define the cause for a missing role whose texts have no parameters."""
    return CauseDefinition(
        lambda _subject, _params: _describe_role(role), explains=explains, check_id=CHECK_IDS[role]
    )


RULES: Final = RuleSet(
    find=_find,
    causes={
        Cause.ALL_PROCESSES_MISSING: CauseDefinition(
            _describe_all_processes, explains=ROLE_CAUSES.values()
        ),
        Cause.PREPARE_WORKER_MISSING: _role(Role.PREPARE, explains=TRANSACTION_CAUSES),
        Cause.FINISH_WORKER_MISSING: _role(Role.FINISH, explains=UNFINISHED_CAUSES),
        Cause.CALL_WORKER_MISSING: _role(Role.CALL),
        Cause.PARTICIPANT_WORKER_MISSING: CauseDefinition(
            _describe_participant_worker, explains=TRANSACTION_CAUSES
        ),
        Cause.SWEEPER_MISSING: _role(Role.SWEEP, explains=UNFINISHED_CAUSES),
        Cause.OBSERVER_MISSING: CauseDefinition(
            _describe_observer_missing,
            explains={Cause.VERDICT_OVERDUE},
            check_id=CHECK_IDS[Role.OBSERVE],
        ),
        Cause.OBSERVER_LAGGING: CauseDefinition(
            _describe_observer_lagging, explains={Cause.VERDICT_OVERDUE}
        ),
        Cause.FLUSHER_MISSING: _role(Role.FLUSH, explains={Cause.CACHE_UNFLUSHED}),
        Cause.TASK_WORKER_MISSING: CauseDefinition(
            _describe_task_worker, check_id=CHECK_IDS[Role.TASKS]
        ),
        Cause.CONSUMER_STOPPED: CauseDefinition(
            _describe_consumer, check_id=CHECK_IDS[Role.CONSUME]
        ),
    },
)
