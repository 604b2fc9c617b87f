"""A node's current layout, and the former ones that may have left data behind. Does no I/O.

The dataclasses are stored as JSON, so a new field needs a default.
"""

from collections.abc import Collection
from dataclasses import dataclass, field, replace
from typing import Final, Self

from coordination.health.abandoned.layouts import StoreLayout

MOVE_ID_PREFIX: Final = "move-"
DEPLOY_MS: Final = 900_000
"""For this long after a change, an older process with other settings counts as not yet replaced."""
IN_USE_MS: Final = 120_000
"""For this long after such a process was seen, its stores are checked even if they are empty."""


@dataclass(frozen=True, slots=True, kw_only=True)
class AbandonedData:
    """The data that stayed behind in one store."""

    id: str
    """Identifies the change of settings. It stays the same while the counts change."""
    store: str
    """The store's former alias."""
    address: str
    is_listed: bool
    """Whether STORES still has the store, under any alias."""
    counts: dict[str, int]
    """The number of `counters`, `locks` and `messages`."""
    names: list[str]
    """Some of the objects."""
    is_partial: bool = False
    """Whether the counting stopped at its limit."""
    is_unchecked: bool = False
    """Whether the store could not be read to the end."""


@dataclass(frozen=True, slots=True, kw_only=True)
class FormerLayout:
    """Settings that the node has used."""

    layout: StoreLayout
    acknowledged: list[str] = field(default_factory=list)
    """The aliases whose data an operator has given up."""
    was_reverted: bool = False
    """Whether the node went back to the settings before these. Only known data is reported then."""
    in_use_until_ms: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class LayoutHistory:
    """All that is remembered about one node's settings."""

    current: StoreLayout
    changed_ms: int
    former: list[FormerLayout] = field(default_factory=list)
    marked: list[str] = field(default_factory=list)
    """The ids of the current locations that have their mark."""
    findings: list[AbandonedData] = field(default_factory=list)
    search_due_ms: int = 0
    """Until this time, all processes reuse `findings`."""

    def supersedes(self, *, started_ms: int, now_ms: int) -> bool:
        """Return whether a deploy is about to replace a process that has other settings."""
        return started_ms < self.changed_ms and abs(now_ms - self.changed_ms) < DEPLOY_MS

    def changed_to(self, layout: StoreLayout, now_ms: int) -> LayoutHistory:
        """Return the history with `layout` as the current one."""
        former: list[FormerLayout] = []
        is_revert = False
        for entry in (*self.former, FormerLayout(layout=self.current)):
            if entry.layout == layout:
                is_revert = not entry.acknowledged
            else:
                former.append(replace(entry, was_reverted=entry.was_reverted or is_revert))
        return LayoutHistory(current=layout, changed_ms=now_ms, former=former)

    def still_using(self, layout: StoreLayout, now_ms: int) -> Self:
        """Note that a process can still write to the stores of a former layout."""
        former = list(self.former)
        if all(entry.layout != layout for entry in former):
            former.append(FormerLayout(layout=layout))
        for index, entry in enumerate(former):
            if entry.layout == layout:
                former[index] = replace(entry, in_use_until_ms=now_ms + IN_USE_MS)
        return replace(self, former=former)

    def without_settled(self, unsettled: Collection[FormerLayout], now_ms: int) -> Self:
        """Drop the layouts that have left nothing behind, and that no process uses."""
        former = [
            entry for entry in self.former if entry in unsettled or entry.in_use_until_ms > now_ms
        ]
        return replace(self, former=former)

    def acknowledging(self, finding: AbandonedData) -> Self:
        """Return the history without this finding. A later change is reported again."""
        former = list(self.former)
        for index, entry in enumerate(former):
            location = entry.layout.stores.get(finding.store)
            if location is not None and location.label == finding.address:
                former[index] = replace(entry, acknowledged=[*entry.acknowledged, finding.store])
        findings = [other for other in self.findings if other.id != finding.id]
        return replace(self, former=former, findings=findings, search_due_ms=0)
