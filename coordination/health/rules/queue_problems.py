"""Finds and describes queues that have a backlog, no consumer or dead letters."""

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import pairwise
from typing import Final

from django.utils.text import format_lazy
from django.utils.translation import gettext_lazy as _
from django.utils.translation import ngettext_lazy

from coordination.health import thresholds
from coordination.health.causes import Cause, HealthStatus
from coordination.health.core.failure_rules import usual_failure
from coordination.health.core.progress_rules import RECENT_DEPTHS, QueueProgress, assess_progress
from coordination.health.core.retry_rules import NOTICE_MESSAGES_MIN
from coordination.health.facts import CoordinatorFacts, HealthFacts, ObjectSample, QueueFacts
from coordination.health.findings import (
    AffectedObject,
    PageLink,
    ProblemDescription,
    RawProblem,
)
from coordination.health.rules.definitions import (
    CauseDefinition,
    Ongoing,
    Params,
    RuleSet,
    problem_if_any,
)
from coordination.health.rules.stall_problems import stalled_queue
from coordination.health.rules.task_links import link_to_tasks_of
from coordination.health.rules.text_parts import (
    concord_command,
    is_task_queue,
    queue_label,
    queue_name,
    store_alias,
    with_detail,
)
from coordination.queues.core.attempt_history import AttemptHistory
from coordination.queues.core.events import queue_key
from coordination.queues.core.stall_rules import BusyConsumer
from coordination.queues.declared_consumers import declared_consumers
from coordination.translatable import Text, join_sentences

_DEPTHS_MIN = 5
"""The minimum number of queue length samples from which a growing backlog is inferred.

The samples are used for this only if the store does not report the age of its oldest message.
"""


def _find(
    facts: HealthFacts, coordinator: CoordinatorFacts, ongoing: Ongoing
) -> Iterator[RawProblem]:
    if not coordinator.queues or coordinator.observer.is_stale:
        return
    heartbeats = facts.heartbeats or ()
    histories = [history for last in (*heartbeats, *facts.shutdowns) for history in last.histories]
    consumers = [
        replace(consumer, ms=consumer.ms + last.ago_ms)
        for last in heartbeats
        if not last.is_silent
        for consumer in last.report.busy_consumers
    ]
    for queue in coordinator.queues:
        key = queue_key(queue.store, queue.name)
        of_queue = [history for history in histories if history.queue == key]
        busy = [consumer for consumer in consumers if consumer.queue == key]
        # A delayed or redriven message is old as soon as it is ready, so its age proves nothing.
        if queue.ready and all(queue.depths[-RECENT_DEPTHS:]):
            yield from _backlog(queue, of_queue, busy, coordinator.now_ms, ongoing)
        evidence_ms = _dead_letter_evidence_ms(queue, of_queue, coordinator.now_ms)
        for problem in _dead_letters(queue, of_queue, ongoing):
            yield replace(problem, evidence_ms=evidence_ms)


def _backlog(
    queue: QueueFacts,
    histories: Sequence[AttemptHistory],
    busy: Sequence[BusyConsumer],
    now_ms: int,
    ongoing: Ongoing,
) -> Iterator[RawProblem]:
    since_ms = None if queue.oldest_ms is None else now_ms - queue.oldest_ms
    key, sample = _queue_sample(queue, queue.ready, since_ms)
    is_ongoing = (Cause.BACKLOG, key) in ongoing
    periods = [period for history in histories for period in history.periods]
    progress = assess_progress(
        queue.depths,
        busy,
        finished=queue.finished,
        idle_ms=min((-period.last_ms for period in periods), default=None),
        waited_ms=queue.oldest_ms or 0,
        is_ongoing=is_ongoing,
    )
    task = busy[0].task if busy else _busiest_task(histories)
    if progress is QueueProgress.HUNG and not queue.is_paused:
        hung_ms = now_ms - busy[0].ms
        yield stalled_queue(key, HealthStatus.DOWN, since_ms=hung_ms, task=task, is_hung=True)
    if not _is_backed_up(queue, is_ongoing=is_ongoing):
        return
    if queue.is_paused:
        yield from problem_if_any(
            Cause.BACKLOG, sample, subject=key, status=HealthStatus.OK, paused=True
        )
    elif queue.delivered == 0 and not queue.in_flight:
        status = HealthStatus.DOWN if _has_arrivals(queue) else HealthStatus.DEGRADED
        if queue.has_only_moved_messages:
            status = HealthStatus.OK
        yield from problem_if_any(Cause.CONSUMER_MISSING, sample, subject=key, status=status)
    else:
        status = HealthStatus.OK if progress is QueueProgress.DRAINING else HealthStatus.DEGRADED
        threads = {} if progress is QueueProgress.HUNG else _count_threads(busy)
        yield from problem_if_any(
            Cause.BACKLOG, sample, subject=key, status=status, task=task, threads=threads
        )


def _has_arrivals(queue: QueueFacts) -> bool:
    # `published` lacks the messages that arrived before the queue's first sample.
    is_recent = queue.oldest_ms is not None and queue.oldest_ms < thresholds.ARRIVAL_WINDOW_MS
    return queue.published > 0 or is_recent


def _count_threads(busy: Sequence[BusyConsumer]) -> dict[str, int]:
    return {
        "advancing": sum(consumer.advancing for consumer in busy),
        "overdue": sum(consumer.overdue for consumer in busy),
    }


def _busiest_task(histories: Sequence[AttemptHistory]) -> str:
    """Return the task that has taken the most time in the last minute, or ""."""
    spent_ms = Counter[str]()
    for history in histories:
        for period in history.periods:
            if period.last_ms > -thresholds.OUTCOME_WINDOW_MS:
                spent_ms[history.task] += period.messages * max(1, history.usual_ms)
    return spent_ms.most_common(1)[0][0] if spent_ms else ""


def _is_backed_up(queue: QueueFacts, *, is_ongoing: bool) -> bool:
    depths = queue.depths
    if queue.oldest_ms is not None:
        return queue.oldest_ms > thresholds.BACKLOG_MS
    if is_ongoing:
        # Not until it is empty, because a busy queue that works well may never be sampled empty.
        return queue.ready > max(depths, default=0) * thresholds.BACKLOG_SHARE_TO_CLEAR
    never_fell = all(before <= after for before, after in pairwise(depths))
    return len(depths) >= _DEPTHS_MIN and never_fell and depths[-1] - depths[0] >= len(depths)


def _describe_consumer_missing(key: str, params: Params) -> ProblemDescription:
    title = _("The queue {name} has no consumer")
    fix = _("Start a consumer. If the messages are meant to wait, pause the queue.")
    if is_task_queue(key):
        title = _("No task worker runs the queue {name}")
        fix = _("Start a task worker. If the tasks are meant to wait, pause the queue.")
    return ProblemDescription(
        format_lazy(title, name=queue_label(key)),
        _waiting_work(key, params),
        fix,
        _consumer_command(key),
        link=PageLink(_("View queue"), "queue", key=key),
    )


def _describe_backlog(key: str, params: Params) -> ProblemDescription:
    name = queue_label(key)
    effect = _waiting_work(key, params)
    link = PageLink(_("View queue"), "queue", key=key)
    if params.get("paused"):
        title = format_lazy(_("The queue {name} is paused"), name=name)
        return ProblemDescription(title, effect, _("Resume the queue on its page."), link=link)
    title = format_lazy(_("The queue {name} has a backlog"), name=name)
    fix = _("Add consumers, or find out why they are slow.")
    if is_task_queue(key):
        fix = _("Add task workers, or find out why the tasks are slow.")
    threads = params.get("threads", {})
    if threads.get("advancing"):  # only tasks can report progress
        effect = join_sentences(effect, *_running_tasks(threads["advancing"], threads["overdue"]))
        fix = _("Add task workers, so that the waiting tasks can start.")
    return ProblemDescription(
        with_detail(title, params.get("task", "")),
        effect,
        fix,
        _consumer_command(key),
        link=link,
    )


def _running_tasks(advancing: int, overdue: int) -> Iterator[Text]:
    text = ngettext_lazy(
        "{count:,} running task is advancing.", "{count:,} running tasks are advancing.", advancing
    )
    yield format_lazy(text, count=advancing)
    if overdue:
        text = ngettext_lazy(
            "{count:,} other has made no progress for a long time.",
            "{count:,} others have made no progress for a long time.",
            overdue,
        )
        yield format_lazy(text, count=overdue)


def _waiting_work(key: str, params: Params) -> Text:
    count = params.get("count", 1)
    text = ngettext_lazy("{count:,} message is waiting.", "{count:,} messages are waiting.", count)
    if is_task_queue(key):
        text = ngettext_lazy("{count:,} task is waiting.", "{count:,} tasks are waiting.", count)
    return format_lazy(text, count=count)


def _consumer_command(key: str) -> str:
    if is_task_queue(key):
        return concord_command("run", "--only", "tasks")
    store = store_alias(key)
    name = queue_name(key)
    if (store, name) in declared_consumers(strict=False):
        return concord_command("run", "--only", "consume")
    return concord_command("consume", name, "--using", store, "--handler", "HANDLER")


def _dead_letters(
    queue: QueueFacts, histories: Sequence[AttemptHistory], ongoing: Ongoing
) -> Iterator[RawProblem]:
    key, sample = _queue_sample(queue, queue.dead, None)
    grows = _do_failures_pile_up(queue, histories, is_ongoing=(Cause.DEAD_LETTERS, key) in ongoing)
    failures = [
        failure
        for history in histories
        for failure in history.failures
        if failure.at_ms > -thresholds.DEAD_LETTER_WINDOW_MS
    ]
    final = [failure for failure in failures if failure.is_final]
    is_repeated = grows or len(final) >= NOTICE_MESSAGES_MIN
    task, error = usual_failure(final or failures) if is_repeated else ("", "")
    status = HealthStatus.DEGRADED if grows else HealthStatus.OK
    yield from problem_if_any(
        Cause.DEAD_LETTERS, sample, subject=key, status=status, grows=grows, task=task, error=error
    )


def _dead_letter_evidence_ms(
    queue: QueueFacts, histories: Sequence[AttemptHistory], now_ms: int
) -> int | None:
    """Return the latest time after which enough dead letters for a problem have arrived."""
    ages_ms = sorted(-at_ms for history in histories for at_ms in history.dead_ms)
    if len(ages_ms) >= thresholds.NEW_DEAD_LETTERS:
        return now_ms - ages_ms[thresholds.NEW_DEAD_LETTERS - 1]
    return None if queue.first_dead_ago_ms is None else now_ms - queue.first_dead_ago_ms


def _do_failures_pile_up(
    queue: QueueFacts, histories: Sequence[AttemptHistory], *, is_ongoing: bool
) -> bool:
    window_ms = thresholds.DEAD_LETTER_WINDOW_MS
    failed = queue.new_dead
    refused_ms = [history.refused_ms for history in histories if history.refused_ms is not None]
    if any(at_ms > -window_ms - thresholds.SAMPLE_STALE_MS for at_ms in refused_ms):
        # The store counts refusals as well, and only the consumers can tell them apart.
        failed = sum(at_ms > -window_ms for history in histories for at_ms in history.dead_ms)
    limit = thresholds.NEW_DEAD_LETTERS_TO_CLEAR if is_ongoing else thresholds.NEW_DEAD_LETTERS
    if failed < limit or queue.dead < thresholds.NEW_DEAD_LETTERS:
        return False
    if queue.first_dead_ago_ms is None or queue.last_dead_ago_ms is None:
        return True
    gap_ms = (queue.first_dead_ago_ms - queue.last_dead_ago_ms) / failed
    quiet_ms = thresholds.DEAD_LETTER_QUIET_MS + thresholds.DEAD_LETTER_QUIET_GAPS * gap_ms
    is_reported = queue.first_dead_ago_ms >= thresholds.DEAD_LETTER_REPORT_MS
    return is_reported and queue.last_dead_ago_ms < quiet_ms


def _describe_dead_letters(key: str, params: Params) -> ProblemDescription:
    count = params.get("count", 1)
    # Only the alert about the incident's end has `waiting`.
    describe = _failed_task_texts if is_task_queue(key) else _dead_letter_texts
    texts = describe(key, count, grows=params.get("grows", False), has_ended="waiting" in params)
    title = format_lazy(texts.title, name=queue_label(key), count=count)
    return texts._replace(
        title=with_detail(title, params.get("task", ""), params.get("error", "")),
        effect=format_lazy(texts.effect, count=count),
    )


def _failed_task_texts(key: str, count: int, *, grows: bool, has_ended: bool) -> ProblemDescription:
    title = _("The queue {name} has failed tasks")
    if has_ended:
        title = _("Failed tasks no longer pile up in the queue {name}, which has {count:,} left")
    elif grows:
        title = _("Failed tasks pile up in the queue {name}")
    effect = ngettext_lazy(
        "{count:,} task has failed and is not retried.",
        "{count:,} tasks have failed and are not retried.",
        count,
    )
    fix = _("Read their errors and fix the cause. Then retry the tasks that have no attempt left.")
    link = link_to_tasks_of(key, _("Review failed tasks"), status="failed")
    return ProblemDescription(title, effect, fix, link=link)


def _dead_letter_texts(key: str, count: int, *, grows: bool, has_ended: bool) -> ProblemDescription:
    title = _("The queue {name} has dead letters")
    if has_ended:
        title = ngettext_lazy(
            "Dead letters of the queue {name} have stopped growing; {count:,} still waits",
            "Dead letters of the queue {name} have stopped growing; {count:,} still wait",
            count,
        )
    elif grows:
        title = _("Dead letters of the queue {name} are growing")
    effect = ngettext_lazy(
        "{count:,} message has failed and is not retried.",
        "{count:,} messages have failed and are not retried.",
        count,
    )
    fix = _("Read their errors on the queue's page. Fix the cause, then redrive the dead letters.")
    link = PageLink(_("Review dead letters"), "dead-letters", key=key)
    return ProblemDescription(title, effect, fix, link=link)


def _queue_sample(queue: QueueFacts, count: int, since_ms: int | None) -> tuple[str, ObjectSample]:
    key = queue_key(queue.store, queue.name)
    objects = (AffectedObject("queue", key, queue.name),)
    return key, ObjectSample(count=count, since_ms=since_ms, objects=objects)


RULES: Final = RuleSet(
    find_in_work=_find,
    causes={
        Cause.CONSUMER_MISSING: CauseDefinition(
            _describe_consumer_missing, needs_observer=True, check_id="concord.W146"
        ),
        Cause.BACKLOG: CauseDefinition(
            _describe_backlog, needs_observer=True, check_id="concord.W146"
        ),
        Cause.DEAD_LETTERS: CauseDefinition(
            _describe_dead_letters,
            needs_observer=True,
            recovers_slowly=True,
            check_id="concord.W147",
        ),
    },
)
