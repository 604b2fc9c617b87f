"""Describes the Celery tasks of CELERY_OUTBOX that fail, wait, are lost or are held."""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final
from urllib.parse import urlencode

from django.utils.text import format_lazy
from django.utils.translation import gettext_lazy as _
from django.utils.translation import ngettext_lazy

from coordination.celery_outbox.core.reasons import DROP_REASONS, SweepReason
from coordination.celery_outbox.core.symptoms import QueueWait, RowGroup
from coordination.health import thresholds
from coordination.health.causes import Cause, HealthStatus
from coordination.health.core.celery_input_rules import FailingInputs
from coordination.health.core.failure_rules import WorkFailure
from coordination.health.findings import PageLink, ProblemDescription, RawProblem
from coordination.health.rules.definitions import CauseDefinition, Params, RuleSet
from coordination.health.rules.text_parts import (
    DOCTOR_COMMAND,
    concord_command,
    name_list,
    with_detail,
    with_error,
)
from coordination.translatable import Text, join_sentences

AWAITED_STATES: Final = {Cause.CELERY_TASKS_LOST: "lost", Cause.CELERY_TASKS_HELD: "held"}
"""The state of the rows that a problem with this cause is about."""


def filter_text(**terms: str) -> str:
    """Return the filter of the dashboard's list of Celery tasks."""
    quoted = {key: f'"{value}"' if " " in value else value for key, value in terms.items()}
    return " ".join(f"{key}:{value}" for key, value in quoted.items() if value)


def _link(label: Text, **terms: str) -> PageLink:
    return PageLink(label, "celery-tasks", f"?{urlencode({'q': filter_text(**terms)})}")


def _count_params(groups: Sequence[RowGroup]) -> dict[str, Any]:
    return {
        "count": sum(group.rows for group in groups),
        "is_capped": any(group.is_capped for group in groups),
    }


def _group_params(groups: Sequence[RowGroup]) -> dict[str, Any]:
    tasks = dict.fromkeys(task for group in groups for task in group.tasks)
    return _count_params(groups) | {
        "task": name_list(list(tasks)),
        "error": max(group.error for group in groups),
    }


def _counted(text: Text, params: Params) -> Text:
    count = f"{params.get('count', 1):,}{'+' if params.get('is_capped') else ''}"
    return format_lazy(text, count=count)


def _outbox_problem(alias: str, *, since_ms: int, **params: Any) -> RawProblem:
    return RawProblem(
        cause=Cause.OUTBOX_STALLED,
        subject=f"{alias} celery",
        status=HealthStatus.DEGRADED,
        params={"celery_database": alias, "store": "", **params},
        since_ms=since_ms,
    )


def stalled_outbox(alias: str, groups: Sequence[RowGroup], now_ms: int) -> Iterator[RawProblem]:
    """Yield a problem if a database has saved rows that have waited too long."""
    if groups:
        since_ms = now_ms - max(group.age_ms for group in groups)
        yield _outbox_problem(alias, since_ms=since_ms, **_group_params(groups))


def unreadable_outbox(alias: str, error: str, *, since_ms: int) -> RawProblem:
    """Return the problem of a database whose rows cannot be checked."""
    return _outbox_problem(alias, since_ms=since_ms, error=error, is_unreadable=True)


def describe_outbox(params: Params) -> ProblemDescription:
    """Describe a problem of `stalled_outbox` or `unreadable_outbox`."""
    alias, error = params["celery_database"], params.get("error", "")
    if params.get("is_unreadable"):
        return ProblemDescription(
            format_lazy(_("The Celery tasks in the database {name} cannot be read"), name=alias),
            with_error(_("Until they can, they may be neither sent nor run."), error),
            _("Restore the database, or Concord's access to its tables."),
            DOCTOR_COMMAND,
        )
    effect = ngettext_lazy(
        "{count} committed task has not reached the broker.",
        "{count} committed tasks have not reached the broker.",
        params.get("count", 1),
    )
    fix = _("Start the sweeper, which publishes them. If it is running, read its log.")
    if error:
        fix = _("Fix the cause. The sweeper then publishes them within a minute.")
    return ProblemDescription(
        format_lazy(_("Celery tasks wait in the outbox of the database {name}"), name=alias),
        _counted(effect, params),
        with_error(fix, error),
        "" if error else concord_command("run", "--only", "sweep"),
        link=_link(_("View tasks"), state="saved"),
    )


def awaiting_operator(
    cause: Cause, groups: Sequence[RowGroup], now_ms: int
) -> Iterator[RawProblem]:
    """Yield a problem for each queue with lost tasks or held ones, or a notice of failed ones."""
    is_notice = cause is Cause.CELERY_TASKS_FAILED
    for queue, of_queue in _by_queue(groups).items():
        yield RawProblem(
            cause=cause,
            subject=queue,
            status=HealthStatus.OK if is_notice else HealthStatus.DEGRADED,
            params=_group_params(of_queue) | _held_params(cause, of_queue),
            since_ms=now_ms - max(group.age_ms for group in of_queue),
        )


def discarded_tasks(groups: Sequence[RowGroup], now_ms: int) -> Iterator[RawProblem]:
    """Yield a notice for each queue with tasks that were discarded without an operator.

    The site has asked for the purge or the limit, so that is no alarm.
    """
    for queue, of_queue in _by_queue(groups).items():
        by_reason = {}
        for reason in DROP_REASONS:
            if of_reason := [group for group in of_queue if group.reason == reason]:
                by_reason[reason.value] = _count_params(of_reason)
        yield RawProblem(
            cause=Cause.CELERY_TASKS_DISCARDED,
            subject=queue,
            status=HealthStatus.OK,
            params=_group_params(of_queue) | by_reason,
            since_ms=now_ms - max(group.age_ms for group in of_queue),
        )


def _by_queue(groups: Sequence[RowGroup]) -> dict[str, list[RowGroup]]:
    by_queue = defaultdict(list)
    for group in groups:
        by_queue[group.queue].append(group)
    return by_queue


def _held_params(cause: Cause, groups: Sequence[RowGroup]) -> dict[str, Any]:
    if cause is not Cause.CELERY_TASKS_HELD:
        return {}
    largest = max(groups, key=lambda group: group.rows)
    return {"reason": largest.reason, "exclusion": f'"!{largest.tasks[0]}"'}


def _list_command(state: str, queue: str) -> str:
    return concord_command("celery-tasks", "--state", state, *(("--queue", queue) if queue else ()))


def _describe_lost(queue: str, params: Params) -> ProblemDescription:
    title = format_lazy(_("Celery tasks of the queue {name} were lost"), name=queue or "?")
    effect = ngettext_lazy(
        "{count} task has not finished, and Concord will not repeat it.",
        "{count} tasks have not finished, and Concord will not repeat them.",
        params.get("count", 1),
    )
    return ProblemDescription(
        with_detail(title, params.get("task", "")),
        with_error(_counted(effect, params), params.get("error", "")),
        _("Check what each task has done so far. Then send it again, or discard it."),
        _list_command("lost", queue),
        link=_link(_("Review lost tasks"), state="lost", queue_name=queue),
    )


def _describe_failed(queue: str, params: Params) -> ProblemDescription:
    title = format_lazy(_("The Celery queue {name} has failed tasks"), name=queue or "?")
    effect = ngettext_lazy(
        "{count} task has failed and is not retried.",
        "{count} tasks have failed and are not retried.",
        params.get("count", 1),
    )
    return ProblemDescription(
        with_detail(title, params.get("task", "")),
        _counted(effect, params),
        _("Read their errors and fix the cause. Then send the tasks again, or discard them."),
        _list_command("failed", queue),
        link=_link(_("Review failed tasks"), state="failed", queue_name=queue),
    )


def _describe_discarded(queue: str, params: Params) -> ProblemDescription:
    title = format_lazy(_("Celery tasks of the queue {name} were discarded"), name=queue or "?")
    effects = []
    if purged := params.get(SweepReason.PURGED):
        effect = ngettext_lazy(
            "A purge has removed {count} task.",
            "A purge has removed {count} tasks.",
            purged["count"],
        )
        effects.append(_counted(effect, purged))
    if dropped := params.get(SweepReason.QUEUE_LIMIT):
        effect = ngettext_lazy(
            "The queue's limits or its dead-letter exchange have removed {count} task.",
            "The queue's limits or its dead-letter exchange have removed {count} tasks.",
            dropped["count"],
        )
        effects.append(_counted(effect, dropped))
    return ProblemDescription(
        with_detail(title, params.get("task", "")),
        join_sentences(*effects, _("Concord does not send them again.")),
        _("If that was not intended, call the tasks again. This notice ends after a week."),
        link=_link(_("View discarded tasks"), state="discarded", queue_name=queue),
    )


def _describe_held(queue: str, params: Params) -> ProblemDescription:
    count, reason = params.get("count", 1), params.get("reason")
    fix: Text
    if reason == SweepReason.OTHER_BROKER:
        effect = ngettext_lazy(
            "{count} task was made for another broker, which no sweeper watches.",
            "{count} tasks were made for another broker, which no sweeper watches.",
            count,
        )
        fix = _(
            "If the site has moved to this broker, send them again. If another deployment shares "
            "this database, give it its own NODE."
        )
    elif reason == SweepReason.UNCONFIRMED:
        effect = ngettext_lazy(
            "{count} task may or may not have reached the broker, and a copy would run too.",
            "{count} tasks may or may not have reached the broker, and a copy would run too.",
            count,
        )
        fix = _("Check whether each task has run. Then discard it, or send it again.")
    elif reason == SweepReason.REFUSED:
        effect = ngettext_lazy(
            "{count} task cannot be published, because the broker or its transport refuses it.",
            "{count} tasks cannot be published, because the broker or its transport refuses them.",
            count,
        )
        advice = _(
            "The log has the whole error. If a limit or a permission of the broker causes it, "
            "change that and send them again. Otherwise discard them, and correct the call."
        )
        fix = with_error(advice, params.get("error", ""))
    elif reason == SweepReason.PARTLY_REFUSED:
        effect = ngettext_lazy(
            "A full queue has refused {count} task, which other queues may already have.",
            "A full queue has refused {count} tasks, which other queues may already have.",
            count,
        )
        fix = _(
            "Drain the full queue, and check whether each task has run. Then discard it, or send "
            "it again, which gives every queue of its route another copy."
        )
    else:
        effect = ngettext_lazy(
            "{count} task has vanished from the broker, and no failure accounts for that.",
            "{count} tasks have vanished from the broker, and no failure accounts for that.",
            count,
        )
        advice = _(
            "If the queue was purged on purpose, discard them. Otherwise send them again. If a "
            "policy of the broker drops them, or another service takes them, add {exclusion} to "
            "CELERY_OUTBOX."
        )
        fix = format_lazy(advice, exclusion=params.get("exclusion", '"!TASK"'))
    return ProblemDescription(
        format_lazy(_("Celery tasks of the queue {name} are held"), name=queue or "?"),
        _counted(effect, params),
        fix,
        _list_command("held", queue),
        link=_link(_("Review held tasks"), state="held", queue_name=queue),
    )


def unserved_queues(
    waits: Sequence[QueueWait], silences: Mapping[str, int], now_ms: int
) -> Iterator[RawProblem]:
    """Yield a problem for each queue. `silences` says how long ago it last had a worker."""
    for queue in dict.fromkeys(wait.queue for wait in waits):
        of_queue = [wait for wait in waits if wait.queue == queue]
        age_ms = max(wait.oldest_ms for wait in of_queue)
        is_in_use = any(wait.newest_ms < thresholds.CELERY_IDLE_MS for wait in of_queue)
        yield RawProblem(
            cause=Cause.CELERY_WORKER_MISSING,
            subject=queue,
            status=HealthStatus.DOWN if is_in_use else HealthStatus.DEGRADED,
            params={"had_worker": queue in silences},
            since_ms=now_ms - min(age_ms, silences.get(queue, age_ms)),
        )


def _describe_worker(queue: str, _params: Params) -> ProblemDescription:
    return ProblemDescription(
        format_lazy(_("No worker runs the Celery queue {name}"), name=queue),
        _("Tasks that are due wait in the broker."),
        _("Start a Celery worker for this queue, or correct the route of its tasks."),
        link=_link(_("View tasks"), state="sent", queue_name=queue),
    )


def failing_task(task: str, failure: WorkFailure, now_ms: int) -> RawProblem:
    """Return the problem of a name that mostly fails. In `failure`, the present is time 0."""
    return RawProblem(
        cause=Cause.CELERY_TASK_FAILING,
        subject=task,
        status=HealthStatus.DOWN if failure.is_stopped else HealthStatus.DEGRADED,
        params={"failed": failure.failed, "attempts": failure.attempts, "error": failure.error},
        since_ms=now_ms + failure.since_ms,
        evidence_ms=now_ms + failure.evidence_ms,
    )


def failing_inputs(task: str, inputs: FailingInputs, now_ms: int) -> RawProblem:
    """Return the problem of a name that fails for some inputs. In `inputs`, the present is 0."""
    return RawProblem(
        cause=Cause.CELERY_TASK_FAILING,
        subject=task,
        status=HealthStatus.DEGRADED,
        params={"calls": inputs.calls, "error": inputs.error},
        since_ms=now_ms + inputs.since_ms,
        evidence_ms=now_ms + inputs.evidence_ms,
    )


def _describe_failing(task: str, params: Params) -> ProblemDescription:
    if "calls" in params:
        title = _("The Celery task {name} keeps failing for some inputs")
        effect = format_lazy(
            _("At least {count:,} calls have failed, and have not succeeded since."),
            count=params["calls"],
        )
    else:
        title = _("The Celery task {name} is failing")
        effect = format_lazy(
            _("{failed:,} of the last {attempts:,} attempts have failed."),
            failed=params.get("failed", 0),
            attempts=params.get("attempts", 0),
        )
    return ProblemDescription(
        with_detail(format_lazy(title, name=task), params.get("error", "")),
        effect,
        _("Read the traceback on the page of a failed task, and fix the cause."),
        link=_link(_("View failing tasks"), state="failed,retried", task=task),
    )


RULES: Final = RuleSet(
    causes={
        Cause.CELERY_WORKER_MISSING: CauseDefinition(_describe_worker, recovers_slowly=True),
        Cause.CELERY_TASKS_HELD: CauseDefinition(_describe_held),
        Cause.CELERY_TASKS_LOST: CauseDefinition(_describe_lost),
        Cause.CELERY_TASK_FAILING: CauseDefinition(_describe_failing),
        Cause.CELERY_TASKS_FAILED: CauseDefinition(_describe_failed, check_id="concord.W147"),
        Cause.CELERY_TASKS_DISCARDED: CauseDefinition(_describe_discarded),
    }
)
