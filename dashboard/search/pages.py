"""Find the dashboard's pages by their title, in the viewer's language or in English."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from django.utils import translation
from django.utils.translation import gettext_lazy as _

from coordination.translatable import Text

from ..format.guarantee_descriptions import GUARANTEES
from ..package import reverse_page
from .results import SearchResult

# The route, title and icon of each page, and other words that people look for it by.
_PAGES: Final[tuple[tuple[str, Text, str, Text], ...]] = (
    ("overview", _("Overview"), "overview", _("health, status")),
    ("incidents", _("Incidents"), "warning", _("outages, alerts")),
    ("history", _("History"), "chart", _("charts, metrics")),
    ("workers", _("Workers"), "workers", _("Celery, observer, sweeper, heartbeats")),
    ("transactions", _("Transactions"), "tx", _("sagas, in doubt")),
    ("commit-summary", _("Commit summary"), "chart", _("failing commits, slow commits, atomic")),
    ("locks", _("Locks"), "lock", _("semaphores, elections, barriers")),
    ("counters", _("Counters"), "counter", ""),
    ("queues", _("Queues"), "queue", _("messages, dead letters, DLQ")),
    ("task-results", _("Task results"), "check", _("tasks, jobs")),
    ("task-summary", _("Task summary"), "chart", _("failing tasks, slow tasks")),
    ("schedule", _("Schedule"), "clock", _("cron, periodic tasks")),
    ("celery-tasks", _("Celery tasks"), "send", _("outbox, lost tasks, held tasks")),
    ("celery-summary", _("Celery summary"), "chart", _("failing tasks, slow tasks")),
    ("beats", _("Celery beats"), "clock", _("cron, periodic tasks")),
    ("caches", _("Caches"), "cache", ""),
    ("rings", _("Rings"), "ring", _("consistent hashing, membership")),
    ("verdicts", _("Verdicts"), "verdict", _("guarantees, violations")),
    ("waits", _("Wait-for"), "waits", _("deadlocks, waits")),
    ("interventions", _("Audit log"), "user", _("interventions, manual actions")),
    ("lab", _("Lab"), "lab", _("simulation, Paxos, 2PC")),
)


def find_pages(text: str) -> Iterator[SearchResult]:
    """Yield the pages that match the text, or the main pages if it is empty."""
    pages = [(reverse_page(route), *rest) for route, *rest in _PAGES]
    if text:
        pages += (
            (reverse_page("verdict", name), each.title, "verdict", "")
            for name, each in GUARANTEES.items()
        )
    text = text.casefold()
    for url, title, icon, topics in pages:
        titles = _spellings(title)
        if any(text in each for each in (*titles, *_spellings(topics))):
            yield SearchResult(
                kind=_("Page"),
                icon=str(icon),
                name=title,
                url=str(url),
                detail=topics,
                exact=text in titles,
            )


def _spellings(text: Text) -> tuple[str, str]:
    with translation.override(None):
        english = text.casefold()
    return text.casefold(), english
