"""Sums up the recent runs of tasks by name."""

from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Final, NamedTuple

MOSTLY_FAILING: Final = 0.5


class TaskRun(NamedTuple):
    """One task that has started or failed, with all its attempts."""

    id: str
    task: str
    status: str
    state: str
    """The state that an operator sees, such as `retrying`."""
    attempts: int
    attempted_at: datetime | None
    changed_at: datetime
    """When the task finished, or else when its last attempt started."""

    @property
    def group(self) -> tuple[str, bool]:
        """The runs of a name that share a limit. Successes thus never crowd out failures."""
        return self.status, self.attempts > 1

    @property
    def failures(self) -> int:
        """The number of failed attempts. Becoming a dead letter without any counts as one."""
        if self.state in ("running", "successful"):
            return max(self.attempts - 1, 0)
        return max(self.attempts, 1)

    @property
    def failed_at(self) -> datetime:
        """The time of the last failure. Unless that was final, the last attempt's start is used."""
        if self.state == "failed":
            return self.changed_at
        return self.attempted_at or self.changed_at

    @property
    def duration(self) -> timedelta | None:
        """The run time of the last attempt, once the task has finished."""
        if self.attempted_at is None or self.status not in ("SUCCESSFUL", "FAILED"):
            return None
        return max(self.changed_at - self.attempted_at, timedelta())


class RunCount(NamedTuple):
    """A count, and whether there are more than were counted."""

    value: int
    is_capped: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskSummary:
    """The recent runs of one task name."""

    task: str
    runs: RunCount
    running: RunCount
    retrying: RunCount
    failed: RunCount
    failed_attempts: RunCount
    failure_rate: float | None
    """The failed share of the attempts that have ended, over the time that no limit has cut."""
    mean_ms: int | None
    longest_ms: int | None
    last_failure_id: str | None
    last_failure_at: datetime | None
    mean_wait_ms: int | None = None
    longest_wait_ms: int | None = None

    @property
    def is_mostly_failing(self) -> bool:
        """Whether at least half of the attempts have failed."""
        return (self.failure_rate or 0) >= MOSTLY_FAILING


def summarize(runs: Iterable[TaskRun], *, group_max: int) -> list[TaskSummary]:
    """Return a summary for each name, the worst first.

    `runs` has the newest of each name's groups, and more than `group_max` if the group has more.
    """
    runs_by_task = defaultdict(list)
    for run in sorted(runs, key=lambda run: run.changed_at, reverse=True):
        runs_by_task[run.task].append(run)
    return worst_first(_summary(runs_by_task[task], group_max) for task in sorted(runs_by_task))


def worst_first(summaries: Iterable[TaskSummary]) -> list[TaskSummary]:
    """Return the mostly failing names first, then the others by failures and duration."""
    return sorted(summaries, key=_severity, reverse=True)


def _severity(summary: TaskSummary) -> tuple[bool, int, int]:
    return summary.is_mostly_failing, summary.failed_attempts.value, summary.mean_ms or 0


def _summary(newest_first: Sequence[TaskRun], group_max: int) -> TaskSummary:
    counted, beyond = _split_at_limit(newest_first, group_max)
    by_state = Counter(run.state for run in counted)
    capped_states = {run.state for run in beyond}
    durations = (run.duration for run in counted)
    durations_ms = [took // timedelta(milliseconds=1) for took in durations if took is not None]
    # Comparing a day's failures with the last minute's successes would overstate the rate.
    comparable = [run for run in counted if not beyond or run.changed_at >= beyond[0].changed_at]
    failures = sum(run.failures for run in counted)
    with_failures = (run for run in counted if run.failures)
    last_failure = max(with_failures, key=lambda run: run.failed_at, default=None)
    return TaskSummary(
        task=counted[0].task,
        runs=RunCount(len(counted), bool(beyond)),
        running=RunCount(by_state["running"], "running" in capped_states),
        retrying=RunCount(by_state["retrying"], "retrying" in capped_states),
        failed=RunCount(by_state["failed"], "failed" in capped_states),
        failed_attempts=RunCount(failures, any(run.failures for run in beyond)),
        failure_rate=_failure_rate(comparable),
        mean_ms=sum(durations_ms) // len(durations_ms) if durations_ms else None,
        longest_ms=max(durations_ms, default=None),
        last_failure_id=last_failure.id if last_failure else None,
        last_failure_at=last_failure.failed_at if last_failure else None,
    )


def _split_at_limit(runs: Sequence[TaskRun], group_max: int) -> tuple[list[TaskRun], list[TaskRun]]:
    sizes: Counter[tuple[str, bool]] = Counter()
    counted = []
    beyond = []
    for run in runs:
        sizes[run.group] += 1
        if sizes[run.group] <= group_max:
            counted.append(run)
        else:
            beyond.append(run)
    return counted, beyond


def _failure_rate(runs: Sequence[TaskRun]) -> float | None:
    failures = sum(run.failures for run in runs)
    ended = failures + sum(run.state == "successful" for run in runs)
    return failures / ended if ended else None
