"""Finds and describes queues that have a backlog, no consumer or dead letters."""

from collections.abc import Collection, Iterator
from itertools import pairwise
from typing import Final

from django.utils.text import format_lazy
from django.utils.translation import gettext_lazy as _
from django.utils.translation import ngettext_lazy

from coordination.health import thresholds
from coordination.health.causes import Cause, HealthStatus
from coordination.health.facts import CoordinatorFacts, ObjectSample, QueueFacts
from coordination.health.findings import (
    AffectedObject,
    PageLink,
    ProblemDescription,
    ProblemKey,
    RawProblem,
)
from coordination.health.rules.definitions import CauseDefinition, Params, RuleSet, problem_if_any
from coordination.health.rules.task_links import link_to_tasks_of
from coordination.health.rules.text_parts import concord_command, is_task_queue, queue_label
from coordination.queues.core.events import queue_key
from coordination.queues.declared_consumers import declared_consumers
from coordination.translatable import Text

_DEPTHS_MIN = 5
"""The minimum number of queue length samples from which a growing backlog is inferred.

The samples are used for this only if the store does not report the age of its oldest message.
"""


def _find(facts: CoordinatorFacts, ongoing: Collection[ProblemKey]) -> Iterator[RawProblem]:
    for queue in facts.queues:
        yield from _backlog(queue, facts.now_ms, ongoing)
        yield from _dead_letters(queue, ongoing)


def _backlog(
    queue: QueueFacts, now_ms: int, ongoing: Collection[ProblemKey]
) -> Iterator[RawProblem]:
    is_ongoing = (Cause.BACKLOG, queue_key(queue.store, queue.name)) in ongoing
    if not _is_backed_up(queue, is_ongoing=is_ongoing):
        return
    since_ms = None if queue.oldest_ms is None else now_ms - queue.oldest_ms
    key, sample = _queue_sample(queue, queue.ready, since_ms)
    if queue.is_paused:
        yield from problem_if_any(
            Cause.BACKLOG, sample, subject=key, status=HealthStatus.OK, paused=True
        )
    elif queue.delivered == 0 and not queue.in_flight:
        status = HealthStatus.DOWN if queue.published else HealthStatus.DEGRADED
        if queue.has_only_moved_messages:
            status = HealthStatus.OK
        yield from problem_if_any(Cause.CONSUMER_MISSING, sample, subject=key, status=status)
    else:
        shrinks = bool(queue.depths) and queue.depths[-1] < queue.depths[0]
        is_notice = shrinks and not is_ongoing
        status = HealthStatus.OK if is_notice else HealthStatus.DEGRADED
        yield from problem_if_any(Cause.BACKLOG, sample, subject=key, status=status)


def _is_backed_up(queue: QueueFacts, *, is_ongoing: bool) -> bool:
    depths = queue.depths
    # A delayed or redriven message is old as soon as it is ready, so its age alone proves nothing.
    if not queue.ready or not all(depths[-4:]):
        return False
    if queue.oldest_ms is not None:
        return queue.oldest_ms > thresholds.BACKLOG_MS
    if is_ongoing:
        # Not until it is empty, because a busy queue that works well may never be sampled empty.
        return queue.ready > max(depths, default=0) * thresholds.BACKLOG_SHARE_TO_CLEAR
    never_fell = all(before <= after for before, after in pairwise(depths))
    return len(depths) >= _DEPTHS_MIN and never_fell and depths[-1] - depths[0] >= len(depths)


def _describe_consumer_missing(key: str, params: Params) -> ProblemDescription:
    return ProblemDescription(
        format_lazy(_("The queue {name} has no consumer"), name=queue_label(key)),
        _waiting_messages(params),
        _("Start a consumer. If the messages are meant to wait, pause the queue."),
        _consumer_command(key),
        link=PageLink(_("View queue"), "queue", key=key),
    )


def _describe_backlog(key: str, params: Params) -> ProblemDescription:
    name = queue_label(key)
    effect = _waiting_messages(params)
    link = PageLink(_("View queue"), "queue", key=key)
    if params.get("paused"):
        title = format_lazy(_("The queue {name} is paused"), name=name)
        return ProblemDescription(title, effect, _("Resume the queue on its page."), link=link)
    return ProblemDescription(
        format_lazy(_("The queue {name} has a backlog"), name=name),
        effect,
        _("Add consumers, or find out why they are slow."),
        _consumer_command(key),
        link=link,
    )


def _waiting_messages(params: Params) -> Text:
    count = params.get("count", 1)
    text = ngettext_lazy("{count:,} message is waiting.", "{count:,} messages are waiting.", count)
    return format_lazy(text, count=count)


def _consumer_command(key: str) -> str:
    if is_task_queue(key):
        return concord_command("run", "--only", "tasks")
    store, _space, name = key.partition(" ")
    if (store, name) in declared_consumers(strict=False):
        return concord_command("run", "--only", "consume")
    return concord_command("consume", name, "--using", store, "--handler", "HANDLER")


def _dead_letters(queue: QueueFacts, ongoing: Collection[ProblemKey]) -> Iterator[RawProblem]:
    key, sample = _queue_sample(queue, queue.dead, None)
    is_ongoing = (Cause.DEAD_LETTERS, key) in ongoing
    limit = thresholds.NEW_DEAD_LETTERS_TO_CLEAR if is_ongoing else thresholds.NEW_DEAD_LETTERS
    grows = min(queue.dead, queue.new_dead) >= limit
    status = HealthStatus.DEGRADED if grows else HealthStatus.OK
    yield from problem_if_any(Cause.DEAD_LETTERS, sample, subject=key, status=status, grows=grows)


def _describe_dead_letters(key: str, params: Params) -> ProblemDescription:
    count = params.get("count", 1)
    title = _("The queue {name} has dead letters")
    if params.get("grows"):
        title = _("Dead letters of the queue {name} are growing")
    if (waiting := params.get("waiting")) is not None:  # in the alert about the incident's end
        title = ngettext_lazy(
            "Dead letters of the queue {name} have stopped growing; {count:,} still waits",
            "Dead letters of the queue {name} have stopped growing; {count:,} still wait",
            waiting,
        )
    effect = ngettext_lazy(
        "{count:,} message has failed and is not retried.",
        "{count:,} messages have failed and are not retried.",
        count,
    )
    if is_task_queue(key):
        fix = _(
            "Read their errors and fix the cause. Then retry the tasks that have no attempt left."
        )
        link = link_to_tasks_of(key, _("Review failed tasks"), status="failed")
    else:
        fix = _(
            "Read their errors on the queue's page. Fix the cause, then redrive the dead letters."
        )
        link = PageLink(_("Review dead letters"), "dead-letters", key=key)
    return ProblemDescription(
        format_lazy(title, name=queue_label(key), count=count),
        format_lazy(effect, count=count),
        fix,
        link=link,
    )


def _queue_sample(queue: QueueFacts, count: int, since_ms: int | None) -> tuple[str, ObjectSample]:
    key = queue_key(queue.store, queue.name)
    objects = (AffectedObject("queue", key, queue.name),)
    return key, ObjectSample(count=count, since_ms=since_ms, objects=objects)


RULES: Final = RuleSet(
    find_in_coordinator=_find,
    causes={
        Cause.CONSUMER_MISSING: CauseDefinition(
            _describe_consumer_missing, needs_observer=True, check_id="concord.W146"
        ),
        Cause.BACKLOG: CauseDefinition(
            _describe_backlog, needs_observer=True, check_id="concord.W146"
        ),
        Cause.DEAD_LETTERS: CauseDefinition(
            _describe_dead_letters, needs_observer=True, check_id="concord.W147"
        ),
    },
)
