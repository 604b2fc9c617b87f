"""The states in which an operator sees a message. They say why a saved or sent one has not run."""

from collections.abc import Collection
from typing import Final

from django.db.models import Q
from django.db.models.functions import Coalesce
from django.db.models.lookups import In

from coordination.celery_outbox.core.states import CeleryState
from coordination.runtime import clock

WAITING: Final = "waiting"
SCHEDULED: Final = "scheduled"
RETRYING: Final = "retrying"
PENDING_STATES: Final = (WAITING, SCHEDULED, RETRYING)
"""A message in one of the `UNSTARTED` states is shown in one of these instead."""
UNSTARTED: Final = (CeleryState.SAVED, CeleryState.SENT)


def shown_state(state: str, *, retries: int, eta_us: int) -> str:
    """Return the state that the lists show now."""
    if state not in UNSTARTED:
        return state
    if retries:
        return RETRYING
    return SCHEDULED if eta_us > _now_us() else WAITING


def stored_states(states: Collection[str]) -> set[str]:
    """Return the stored states of the rows that these shown or stored states may name."""
    stored = {state for state in states if state not in PENDING_STATES}
    return stored if stored == set(states) else stored.union(UNSTARTED)


def in_states(states: Collection[str]) -> Q:
    """Return the condition for rows that are shown or stored in one of these states."""
    now_us = _now_us()
    pending = {
        WAITING: Q(retries=0, eta_us__lte=now_us),
        SCHEDULED: Q(retries=0, eta_us__gt=now_us),
        RETRYING: ~Q(retries=0),
    }
    alternatives = (
        _is_stored_in(UNSTARTED) & pending[state] if state in pending else _is_stored_in([state])
        for state in states
    )
    return Q(*alternatives, _connector=Q.OR)


def _is_stored_in(states: Collection[str]) -> Q:
    """Return a condition on the state that leaves the choice of an index to `listing.cover`.

    The database would read a whole backlog if its statistics are from before that backlog.
    """
    return Q(In(Coalesce("state", "state"), list(states)))


def _now_us() -> int:
    return clock.time_ms() * 1000
