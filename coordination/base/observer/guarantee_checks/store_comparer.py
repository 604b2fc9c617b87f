"""Compares the auditor's state of each object, such as a counter, with the object in its store.

A store is always ahead of the audit, so a difference is only a suspicion at first. The object's
next events may explain it. It is reported once every event from before the reading has been
checked, which needs neither a timeout nor a pause in the traffic.
"""

from __future__ import annotations

import logging
from abc import ABC, abstractmethod
from bisect import bisect_right
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Any, Final

from coordination.base.observer.guarantee_checks.audit_pass import AuditPass
from coordination.base.observer.guarantee_checks.checker_state import (
    CheckerState,
    CheckerStateTable,
)
from coordination.base.observer.guarantee_checks.comparisons import (
    BATCH_WITHIN_S,
    RECENT_S,
    Comparison,
    TimeBudget,
    as_repeated,
    resume_comparisons,
    saved_comparisons,
)
from coordination.base.observer.guarantee_checks.slow_passes import SlowPasses, saved_slow_passes
from coordination.base.observer.guarantee_checks.verdicts import IDLE_PASS_S
from coordination.base.observer.idle.rest import Rest
from coordination.connections.django_db import database
from coordination.exceptions import CoordinationError
from coordination.kernel.events import StoreEvent
from coordination.kernel.violations import Finding
from coordination.runtime import clock

logger = logging.getLogger(__name__)

BATCH_NAMES: Final = 500
RECENT_NAMES_MIN: Final = 200
"""The last objects to change stay in every round, because a rollback would affect them first."""
RECENT_NAMES_MAX: Final = 20_000
PAUSE_S: Final = 5.0
"""The pause after a store's round, and after a failed read, which may block until its deadline."""
CATCH_UPS: Final = 2
"""How often the audit must catch up with the store before a difference is reported.

An importer dates its progress after it has read, so the first time may rest on an earlier read.
"""


@dataclass(slots=True)
class _Suspicion[DifferenceT]:
    difference: DifferenceT
    found_at: datetime
    intact_s: float | None
    catch_up_with: datetime | None = None
    catch_ups: int = 0


class StoreComparer[StateT: CheckerState, DifferenceT](ABC):
    """Rotates through the objects of the stores `aliases`, within a time budget."""

    state_table: CheckerStateTable[StateT]
    recent_keys_sql: str
    """Selects the keys of the objects that changed last, in any store.

    Its parameters are `RECENT_NAMES_MIN`, a time, and how many to select that changed since then.
    """

    def __init__(self, using: str, aliases: Iterable[str], *, is_paced: bool = True) -> None:
        """Without `is_paced`, every pass compares all objects."""
        self._using = using
        self._is_paced = is_paced
        self._every_s = PAUSE_S if is_paced else 0.0
        self._budget = TimeBudget() if is_paced else TimeBudget(share=1)
        self._due_at = dict.fromkeys(aliases, float("-inf"))
        self._suspicions: dict[str, _Suspicion[DifferenceT]] = {}
        self._followed: tuple[int, int] | None = None
        self._intact_s: dict[str, float | None] = {}
        """For each suspicion that this pass has closed, when the round before it began."""
        self._all_states: dict[str, Sequence[StateT]] = {}
        """The states of each store that fits into one batch, until the next event."""
        self._recent_keys: dict[str, list[str]] = {}
        """The sorted keys that the current round covers, for each store with a slow pass."""
        self._slow_passes = SlowPasses({}, self._due_at)
        self._to_repeat: list[str] = []
        """Keys whose suspicions were dropped. A slow pass would not return to them for hours."""

    @abstractmethod
    def differences(
        self, alias: str, states: Sequence[StateT], audit_pass: AuditPass
    ) -> Mapping[str, DifferenceT]:
        """Read the objects from the store, and return how they differ from `states`, by key."""

    @abstractmethod
    def is_explained(self, difference: DifferenceT, state: StateT, event: StoreEvent) -> bool:
        """Return whether `event`, which has led to `state`, leaves nothing to report."""

    @abstractmethod
    def report(self, difference: DifferenceT, state: StateT, *, era: int | None) -> list[Finding]:
        """Return the violations, and update `state` so that they are reported once.

        `era` is the result of `AuditPass.era_of`.
        """

    def after_save(self, audit_pass: AuditPass) -> None:
        """Keep the suspicions for the pass that follows `audit_pass`."""
        self._followed = audit_pass.until, audit_pass.dropped

    def begin(self, audit_pass: AuditPass) -> None:
        """Drop the suspicions if events were dropped, or checked by another auditor."""
        if self._followed != (audit_pass.after, audit_pass.dropped):
            self._suspicions.clear()
            self._to_repeat = audit_pass.evidence.get("suspected", [])
            self._all_states.clear()
        self._intact_s.clear()
        self._followed = None  # A pass that is not saved may have seen another auditor's states.

    def follow(self, state: StateT, event: StoreEvent) -> None:
        """Drop the suspicion that `event` explains. Call this after checking each event."""
        suspicion = self._suspicions.get(state.key)
        if suspicion is not None and self.is_explained(suspicion.difference, state, event):
            self._intact_s[state.key] = self._suspicions.pop(state.key).intact_s

    def intact_at(self, audit_pass: AuditPass, keys: Iterable[str]) -> datetime | None:
        """Return when these damaged objects last matched their store, if they ever did."""
        rounds = {each.store: each.all_since_s for each in saved_comparisons(audit_pass.evidence)}
        for alias, slow_pass in saved_slow_passes(audit_pass.evidence).items():
            rounds[alias] = slow_pass.all_since_s
        at_s = min(self._intact_s.get(key, rounds.get(alias_of(key))) or 0 for key in keys)
        return datetime.fromtimestamp(at_s, UTC) if at_s else None

    def is_behind(self, now: datetime) -> bool:
        """Return whether a backlog of events has kept a suspicion open for too long."""
        oldest = next(iter(self._suspicions.values()), None)
        return oldest is not None and (now - oldest.found_at).total_seconds() > BATCH_WITHIN_S

    def confirm(self, audit_pass: AuditPass, states: dict[str, StateT]) -> list[Finding]:
        """Report the differences that no event can explain any more, and add to `states`."""
        keys = [key for key, each in self._suspicions.items() if _is_final(key, each, audit_pass)]
        final = {key: self._suspicions.pop(key) for key in keys}
        states |= self.state_table.load(self._using, final.keys() - states.keys())
        self._intact_s |= {key: each.intact_s for key, each in final.items()}
        findings = []
        for key, each in final.items():
            if not self._has_twin(key, audit_pass):
                era = audit_pass.era_of(alias_of(key))
                findings += self.report(each.difference, states[key], era=era)
        return findings

    def compare(self, audit_pass: AuditPass, states: Mapping[str, StateT]) -> list[Comparison]:
        """Compare as many batches as the budget allows. `states` are those not yet saved."""
        progress = resume_comparisons(audit_pass.evidence, self._due_at, audit_pass.now)
        if states:
            self._all_states.clear()
        self._slow_passes = SlowPasses(audit_pass.evidence, self._due_at)
        if audit_pass.has_new_damage:  # Its cause may have damaged old objects too.
            progress |= self._slow_passes.require_full_rounds()
        due = [alias for alias, at in self._due_at.items() if at <= clock.monotonic()]
        while due and self._budget.allows(clock.monotonic()):
            for alias in tuple(due):
                progress[alias] = self._advance(progress[alias], audit_pass, states)
                if progress[alias].error or not progress[alias].after:
                    self._due_at[alias] = clock.monotonic() + self._every_s
                    due.remove(alias)
        return list(progress.values())

    def evidence(self) -> dict[str, Any]:
        """Return the progress to save with the verdict, besides the result of `compare`."""
        keys = (*self._to_repeat, *self._suspicions)
        suspected = [key for key in keys if alias_of(key) in self._slow_passes.progress]
        return self._slow_passes.as_evidence() | {"suspected": suspected[:BATCH_NAMES]}

    def limit_rest(
        self, rest: Rest, audit_pass: AuditPass, comparisons: Sequence[Comparison]
    ) -> Rest | None:
        """Make the comparisons go on during the auditor's `rest`, from memory if possible."""
        if self._suspicions:
            return None
        if self._all_states.keys() != self._due_at.keys():
            return replace(rest, seconds=min(rest.seconds, IDLE_PASS_S))

        def is_unchanged(now: datetime) -> bool:
            return not any(
                self.differences(alias, states, replace(audit_pass, now=now))
                for alias, states in self._all_states.items()
                if states
            )

        return replace(
            rest,
            is_unchanged=is_unchanged,
            recheck_s=PAUSE_S,
            evidence_at=partial(as_repeated, comparisons),
        )

    def _advance(
        self, progress: Comparison, audit_pass: AuditPass, states: Mapping[str, StateT]
    ) -> Comparison:
        """Compare the next batch of a store's round, after one of its slow pass if that is due."""
        alias = progress.store
        slow = self._slow_passes
        started = clock.monotonic()
        try:
            if slow.is_due(alias, audit_pass.now):
                slow.advance(self._compare_page(slow.progress[alias], audit_pass, states))
                if alias not in slow.progress:
                    progress = progress.restarted()
            if alias not in slow.progress:
                progress = self._compare_page(progress, audit_pass, states)
                if self._is_paced:
                    progress = slow.take_over_if_large(progress)
            if alias in slow.progress:
                self._repeat_dropped(slow.progress[alias], audit_pass, states)
                progress = self._compare_recent(progress, audit_pass, states)
        except CoordinationError as error:
            logger.info("cannot compare the records with store %s: %s", alias, error)
            return progress.failed(error)
        self._budget.spend(started, clock.monotonic())
        return progress

    def _compare_page(
        self, progress: Comparison, audit_pass: AuditPass, states: Mapping[str, StateT]
    ) -> Comparison:
        """Compare the next batch of all objects in a store."""
        alias = progress.store
        page = self.state_table.page(self._using, alias, progress.after, limit=BATCH_NAMES)
        batch = [states.get(each.key, each) for each in page]
        if not page and not progress.after:  # The store's first objects are not saved yet.
            batch = [state for key, state in states.items() if alias_of(key) == alias]
            if len(batch) >= BATCH_NAMES:
                return Comparison(alias, audit_pass.now.timestamp())
        self._suspect_differences(batch, progress, audit_pass)
        after = page[-1].key if len(page) == BATCH_NAMES else ""
        if not (states or progress.after or after):
            self._all_states[alias] = page
        return progress.advanced(audit_pass.now, len(batch), after=after)

    def _compare_recent(
        self, progress: Comparison, audit_pass: AuditPass, states: Mapping[str, StateT]
    ) -> Comparison:
        """Compare the next batch of the recently changed objects in a store."""
        alias = progress.store
        if not progress.after or alias not in self._recent_keys:
            self._recent_keys[alias] = self._read_recent_keys(alias, audit_pass.now)
        recent = self._recent_keys[alias]
        remaining = recent[bisect_right(recent, progress.after) :]
        keys = remaining[:BATCH_NAMES]
        batch = [states.get(each.key, each) for each in self.state_table.saved(self._using, keys)]
        self._suspect_differences(batch, progress, audit_pass)
        after = keys[-1] if len(remaining) > BATCH_NAMES else ""
        return progress.advanced(audit_pass.now, len(batch), after=after)

    def _repeat_dropped(
        self, progress: Comparison, audit_pass: AuditPass, states: Mapping[str, StateT]
    ) -> None:
        keys = {key for key in self._to_repeat if alias_of(key) == progress.store}
        batch = [states.get(each.key, each) for each in self.state_table.saved(self._using, keys)]
        self._suspect_differences(batch, progress, audit_pass)
        self._to_repeat = [key for key in self._to_repeat if key not in keys]

    def _read_recent_keys(self, alias: str, now: datetime) -> list[str]:
        since = now - timedelta(seconds=RECENT_S)
        params = (RECENT_NAMES_MIN, since.isoformat(), RECENT_NAMES_MAX)
        rows = database.rows(self._using, self.recent_keys_sql, params)
        return sorted(key for (key,) in rows if alias_of(key) == alias)

    def _suspect_differences(
        self, batch: Sequence[StateT], progress: Comparison, audit_pass: AuditPass
    ) -> None:
        found = self.differences(progress.store, batch, audit_pass) if batch else {}
        for key, difference in found.items():
            suspicion = _Suspicion(difference, audit_pass.now, progress.all_since_s)
            self._suspicions.setdefault(key, suspicion)

    def _has_twin(self, key: str, audit_pass: AuditPass) -> bool:
        """Return whether the object's events are split between two aliases of this database."""
        alias, _, name = key.partition(" ")
        if alias in audit_pass.imported:
            return False
        twins = [f"{each} {name}" for each in self._due_at.keys() - {alias, *audit_pass.imported}]
        return any(each.version for each in self.state_table.load(self._using, twins).values())


def alias_of(key: str) -> str:
    """Return the store's alias in the key of a lock or counter."""
    return key.partition(" ")[0]


def _is_final[DifferenceT](
    key: str, suspicion: _Suspicion[DifferenceT], audit_pass: AuditPass
) -> bool:
    if suspicion.catch_up_with is None:
        suspicion.catch_up_with = audit_pass.now
    elif audit_pass.has_checked(alias_of(key), before=suspicion.catch_up_with):
        suspicion.catch_up_with = audit_pass.now
        suspicion.catch_ups += 1
    return suspicion.catch_ups >= CATCH_UPS
