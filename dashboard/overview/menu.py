"""Builds the side menu, the phone's tab bar and a page's tabs from one list of entries. No I/O."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass, replace
from typing import Final, NamedTuple

from django.utils.translation import gettext_lazy as _

from coordination.translatable import Text


class MenuFlag(NamedTuple):
    """The key of a count of objects that need attention, and its style."""

    key: str = ""
    icon: str = "bad"
    hue: str = "bad"


_NO_FLAG: Final = MenuFlag()


@dataclass(frozen=True, slots=True)
class MenuEntry:
    """A link to the route `page`. `tabs` has the route and label of each page that it covers."""

    page: str
    label: Text
    icon: str
    flag: MenuFlag = _NO_FLAG
    tabs: tuple[tuple[str, Text], ...] = ()
    is_current: bool = False
    flagged: int = 0
    total: int | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Menu:
    """The navigation of one page."""

    sections: list[tuple[Text, list[MenuEntry]]]
    tools: list[MenuEntry]
    phone_bar: list[MenuEntry]
    phone_rest: list[MenuEntry]
    tabs: tuple[tuple[str, Text], ...]


_TRANSACTIONS: Final = MenuEntry(
    "transactions",
    _("Transactions"),
    "tx",
    MenuFlag("doubt", "doubt", "wait"),
    tabs=(("transactions", _("Transactions")), ("commit-summary", _("Summary"))),
)
_TASKS: Final = MenuEntry(
    "task-results",
    _("Tasks"),
    "check",
    MenuFlag("failed_tasks", "bad", "wait"),
    tabs=(
        ("task-results", _("Results")),
        ("task-summary", _("Summary")),
        ("schedule", _("Schedule")),
    ),
)
_CELERY: Final = MenuEntry(
    "celery-tasks",
    _("Celery tasks"),
    "send",
    MenuFlag("stranded_tasks", "warning", "wait"),
    tabs=(("celery-tasks", _("Tasks")), ("celery-summary", _("Summary"))),
)
_QUEUES: Final = MenuEntry("queues", _("Queues"), "queue", MenuFlag("queues", "mail", "wait"))
_ENTRIES: Final = (
    MenuEntry("overview", _("Overview"), "overview"),
    _TRANSACTIONS,
    _TASKS,
    _CELERY,
    MenuEntry("incidents", _("Incidents"), "warning"),
    MenuEntry("history", _("History"), "chart"),
    MenuEntry("workers", _("Workers"), "workers", MenuFlag("workers")),
    MenuEntry("locks", _("Locks"), "lock", MenuFlag("disputed")),
    MenuEntry("counters", _("Counters"), "counter", MenuFlag("miscounted")),
    _QUEUES,
    MenuEntry("caches", _("Caches"), "cache", MenuFlag("caches")),
    MenuEntry("rings", _("Rings"), "ring"),
    MenuEntry("verdicts", _("Verdicts"), "verdict", MenuFlag("broken")),
    MenuEntry("waits", _("Wait-for"), "waits", MenuFlag("deadlocks")),
    MenuEntry("interventions", _("Audit log"), "user"),
    MenuEntry("lab", _("Lab"), "lab"),
)
_SECTIONS: Final[tuple[tuple[Text, tuple[str, ...]], ...]] = (
    (
        "",
        (
            "overview",
            "transactions",
            "task-results",
            "celery-tasks",
            "incidents",
            "history",
            "workers",
        ),
    ),
    (_("Primitives"), ("locks", "counters", "queues", "caches", "rings")),
    (_("Evidence"), ("verdicts", "waits", "interventions")),
)
_PHONE_ORDER: Final = (
    "overview",
    "transactions",
    "task-results",
    "celery-tasks",
    "incidents",
    "locks",
    "queues",
    "counters",
    "caches",
    "workers",
    "history",
)
_PHONE_ENTRIES: Final = 4


def build_menu(current: str, *, counts: Mapping[str, int], hidden: Collection[str]) -> Menu:
    """Return the navigation of the page `current`.

    An entry in `hidden` is left out, unless it is the current one or needs attention.
    """
    entries = {entry.page: entry for entry in _ENTRIES}
    if _TASKS.page not in hidden and counts.get("message_queues") == 0:
        del entries[_QUEUES.page]
        tabs = (*_TASKS.tabs, (_QUEUES.page, _QUEUES.label))
        entries[_TASKS.page] = replace(_TASKS, tabs=tabs)
    counted = (_with_state(entry, current, counts) for entry in entries.values())
    listed = {
        entry.page: entry
        for entry in counted
        if entry.page not in hidden or entry.is_current or entry.flagged
    }

    def pick(*pages: str) -> list[MenuEntry]:
        return [listed[page] for page in pages if page in listed]

    phone_bar = pick(*_PHONE_ORDER)[:_PHONE_ENTRIES]
    return Menu(
        sections=[(title, found) for title, pages in _SECTIONS if (found := pick(*pages))],
        tools=pick("lab"),
        phone_bar=phone_bar,
        phone_rest=[entry for entry in listed.values() if entry not in phone_bar],
        tabs=next((entry.tabs for entry in listed.values() if entry.is_current), ()),
    )


def _with_state(entry: MenuEntry, current: str, counts: Mapping[str, int]) -> MenuEntry:
    return replace(
        entry,
        is_current=current == entry.page or current in dict(entry.tabs),
        flagged=counts.get(entry.flag.key, 0),
        total=counts.get(f"total_{entry.page}"),
    )
