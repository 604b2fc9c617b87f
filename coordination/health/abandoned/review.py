"""Compares this process's settings with the node's history, and keeps the history up to date."""

import logging
from collections.abc import Collection
from dataclasses import replace
from typing import Final

from django.db import connections
from django.db.backends.base.creation import TEST_DATABASE_PREFIX

from coordination import conf
from coordination.exceptions import CoordinationError
from coordination.health.abandoned import location_marks, locations, repository
from coordination.health.abandoned.first_run import first_history
from coordination.health.abandoned.history import AbandonedData, LayoutHistory
from coordination.runtime import clock, deadlines, testmode

logger = logging.getLogger(__name__)

SAVE_TRIES: Final = 3


def is_enabled() -> bool:
    """Return False in a project's tests, which override settings and whose data is disposable."""
    database = connections.settings.get(conf.current().transactions.using)
    if database is None or testmode.active():
        return False
    return not str(database["NAME"]).startswith(TEST_DATABASE_PREFIX)


def find_abandoned(
    *, fresh: bool, started_ms: int | None = None, mark: Collection[str] = ()
) -> list[AbandonedData]:
    """Return the data that the settings have left behind. Unchanged settings cost one query.

    Args:
        fresh: search the stores even if a process has done so recently.
        started_ms: when this process read its settings. With None, they count as the newest.
        mark: the aliases of the stores to mark, unless they have their mark already.

    Raises:
        CoordinationError: the coordinator's database cannot be read.
    """
    text = repository.read(conf.current().node) if is_enabled() else None
    if text is None:
        return []
    layout = locations.current_layout()
    now_ms = clock.time_ms()
    saved = repository.parse(text) if text else None
    history = saved or first_history(layout, now_ms)
    if history.current != layout:
        if started_ms is not None and history.supersedes(started_ms=started_ms, now_ms=now_ms):
            _save_if_possible(history.still_using(layout, now_ms), replacing=text)
            return history.findings
        history = history.changed_to(layout, now_ms)
    if history.former and (fresh or now_ms >= history.search_due_ms):
        from coordination.health.abandoned.search import search  # loads the stores

        history = search(history)
    history = _with_marks(history, mark)
    if history != saved:
        _save_if_possible(history, replacing=text)
    return history.findings


def acknowledge_move(store: str, finding_id: str) -> AbandonedData | None:
    """Stop reporting a finding and return it, or return None if it is not open."""
    for _ in range(SAVE_TRIES):
        text = repository.read(conf.current().node)
        if not text:
            break
        history = repository.parse(text)
        by_key = {(each.store, each.id): each for each in history.findings}
        finding = by_key.get((store, finding_id))
        if finding is None or repository.save(history.acknowledging(finding), replacing=text):
            return finding
    return None


def _with_marks(history: LayoutHistory, aliases: Collection[str]) -> LayoutHistory:
    marked = list(history.marked)
    for alias in aliases:
        location = history.current.stores[alias]
        needs_mark = location.id not in (locations.COORDINATOR, *marked)
        if needs_mark and location_marks.write_mark(alias, location):
            marked.append(location.id)
    return replace(history, marked=marked)


def _save_if_possible(history: LayoutHistory, *, replacing: str) -> None:
    """Save the history. If that fails, the findings are still true and the next call saves them."""
    try:
        deadlines.run_cleanup(lambda: repository.save(history, replacing=replacing))
    except CoordinationError as error:
        logger.debug("Cannot save the layout of the stores: %s", error)
