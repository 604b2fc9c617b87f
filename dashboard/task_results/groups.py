"""Reads a group of `enqueue_many(then=...)` for its page, and for the feed that keeps it live."""

from __future__ import annotations

from dataclasses import asdict, dataclass
from typing import Any, Final

from django.utils.translation import pgettext_lazy

from coordination.connections.django_db.deadlines import statement_deadline
from coordination.django_tasks.follow_ups.tables import PartOutcome
from coordination.django_tasks.operator.task_groups import (
    GroupAddress,
    GroupStatus,
    parts_with,
    read_group,
)

from .progress import ProgressBar, bar_of
from .queries import FIELDS, all_tasks, to_row, with_texts
from .rows import TaskResultRow

FAILED_PART_ROWS: Final = 50
GROUP_BADGES: Final = {
    "open": {"label": pgettext_lazy("task group", "In progress"), "icon": "busy", "hue": "busy"},
    "due": {"label": pgettext_lazy("task group", "Finishing"), "icon": "glass", "hue": "wait"},
    "finished": {"label": pgettext_lazy("task group", "Finished"), "icon": "ended", "hue": "idle"},
}


@dataclass(frozen=True, slots=True, kw_only=True)
class GroupPageStage:
    """The facts after whose change a group's page must be rendered again."""

    state: str
    listed_failures: int

    def to_detail_json(self) -> dict[str, Any]:
        return asdict(self)


@dataclass(frozen=True, slots=True, kw_only=True)
class GroupSections:
    """The parts of a group's page that its script renders."""

    progress: ProgressBar
    counts: dict[str, str]

    def to_json(self) -> dict[str, Any]:
        return asdict(self)


@dataclass(frozen=True, slots=True, kw_only=True)
class LiveGroup:
    """What the page of an open group polls."""

    row: GroupPageStage
    related: GroupSections


def topic_key(address: GroupAddress) -> str:
    """Return the key with which a page subscribes to a group."""
    return f"{address.database} {address.id}"


def live_group(key: str, _now_ms: int) -> LiveGroup | None:
    """Return the stage and the counts of the group with a `topic_key`. Raises DatabaseError."""
    database, _, id_ = key.rpartition(" ")
    group = read_group(GroupAddress(database, id_))
    return None if group is None else to_live(group)


def to_live(group: GroupStatus) -> LiveGroup:
    """Return the changing facts of a group."""
    # One more than are listed, because the page then says that it omits some.
    stage = GroupPageStage(
        state=_state(group), listed_failures=min(group.failed, FAILED_PART_ROWS + 1)
    )
    counts = {"succeeded": group.succeeded, "failed": group.failed, "pending": group.pending}
    sections = GroupSections(
        progress=bar_of(group.ended, group.size),
        counts={name: f"{count:,}" for name, count in counts.items()},
    )
    return LiveGroup(row=stage, related=sections)


def failed_parts(group: GroupStatus) -> list[tuple[str, TaskResultRow | None]]:
    """Return the ids of the first failed parts, each with its task unless that was pruned."""
    with statement_deadline(group.address.database):
        parts = parts_with(PartOutcome.FAILED, group.address)
        ids = list(parts.values_list("task_id", flat=True)[:FAILED_PART_ROWS])
    using = group.results_database
    with statement_deadline(using):
        records = all_tasks(using).filter(pk__in=ids).values(*FIELDS)
        rows = {row.id: row for row in with_texts(list(map(to_row, records)), using=using)}
    return [(id_, rows.get(id_)) for id_ in ids]


def _state(group: GroupStatus) -> str:
    if group.finished_at is not None:
        return "finished"
    return "open" if group.pending else "due"
