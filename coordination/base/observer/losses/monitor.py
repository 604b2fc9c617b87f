"""Writes a rising mark to every store, and records a loss when a mark falls or vanishes."""

from __future__ import annotations

import json
import logging
import math
import secrets
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import asdict, dataclass, replace
from functools import partial
from hashlib import sha256
from typing import Final, NamedTuple

from django.db import connections
from django.db.backends.base.creation import TEST_DATABASE_PREFIX

from coordination import conf, registry
from coordination.base.observer.cursors import (
    CursorMove,
    CursorMoved,
    move_cursors,
    run_if_cursor_unchanged,
)
from coordination.base.observer.idle.rest import SAFETY_S
from coordination.base.observer.losses.continuity import MarkReading, MarkState, find_loss, offer
from coordination.base.observer.losses.marks import IDENTITY, Marks
from coordination.base.observer.losses.reports import (
    VERDICTS,
    Loss,
    LossKind,
    database_subject,
    record_loss,
)
from coordination.base.observer.poller import Poller, Writes
from coordination.base.observer.polling_loop import OUTAGE_ERRORS
from coordination.connections.django_db import database
from coordination.exceptions import CoordinationError
from coordination.kernel.timestamps import from_us
from coordination.kernel.urls import redact
from coordination.runtime import clock

logger = logging.getLogger(__name__)

RETRY_S: Final = 5.0
"""The pause after a store has failed, so that its timeouts rarely delay the others' marks."""

# The last column fails on a standby, whose rows may lag.
_READ_STATES: Final = """
SELECT coalesce(json_object_agg(name, epoch), '{}')::text,
    (extract(epoch FROM clock_timestamp()) * 1000000)::bigint,
    CASE WHEN pg_is_in_recovery() THEN pg_current_xact_id()::text END
FROM concord_cursor WHERE starts_with(name, %s)
"""
# Saves the states and raises the coordinator's own mark, or does nothing.
_SAVE_WITH_POLL: Final = """unchanged AS MATERIALIZED (
    SELECT c.name, x->>4 AS epoch FROM jsonb_array_elements(%(moves)s::jsonb) AS x
    JOIN concord_cursor c ON (c.name, c.epoch) = (x->>0, x->>2) ORDER BY c.name FOR UPDATE OF c
), written AS (
    UPDATE concord_store_mark SET mark = %(new)s::bigint
    WHERE name = %(name)s::text AND mark = %(old)s::bigint AND %(identity)s::text = ({identity})
        AND (SELECT count(*) FROM unchanged) = jsonb_array_length(%(moves)s::jsonb) RETURNING 1
), saved AS (
    UPDATE concord_cursor c SET epoch = u.epoch, updated_at = clock_timestamp()
    FROM unchanged u, written WHERE c.name = u.name
)"""


@dataclass(frozen=True, slots=True)
class MarkedStore:
    """A server, database or file that holds state."""

    subject: str
    """The name under which its losses are reported."""
    address: str
    marks: Marks
    verdicts: Sequence[str]
    file: str = ""
    """Distinguishes the files of one SQLite store."""


class _Check(NamedTuple):
    store: MarkedStore
    part: str
    cursor: str
    state: MarkState
    found: MarkReading


class ContinuityMonitor:
    """Checks and raises the marks of `stores`, and remembers them in the database `using`.

    Only the observer that `is_assigned` writes. Every observer remembers the newest mark, which is
    the only evidence that the coordinator's database went back if there is no other store.

    With a `poller`, the marks rise just as often, but the poller's statement saves them for as long
    as every mark is as this monitor left it.
    """

    def __init__(
        self,
        using: str,
        stores: Sequence[MarkedStore],
        is_assigned: Callable[[], bool],
        poller: Poller | None = None,
    ) -> None:
        self._using, self._stores, self._is_assigned = using, stores, is_assigned
        self._newest = self._watched_since = 0
        self._retry_at: dict[str, float] = {}
        self._poller = poller
        self._own = _cursor_prefix(database_subject(using), "")
        self._states: dict[str, MarkState] = {}
        self._read_at, self._read_us = -math.inf, 0

    def step(self) -> int:
        """Check every reachable store once, and return 0.

        Raises CursorMoved if another observer was faster, and the errors of `database.run`.
        """
        with suppress(CursorMoved, CoordinationError):  # The full check finds out what happened.
            if self._advance_from_memory():
                return 0
        states, now = _read_states(self._using, _cursor_prefix())
        self._states, self._read_at, self._read_us = states, clock.monotonic(), now
        self._watched_since = self._watched_since or now
        newest = max((state.offered for state in states.values()), default=0)
        if went_back := newest < self._newest:
            database.run(self._using, record_loss(self._coordinator_loss(newest, self._newest)))
        self._newest = newest
        if self._is_assigned():
            checks = [check for store in self._stores for check in self._read(store, states, now)]
            if checks:
                mark = max(now, newest + 1, *(check.found.mark + 1 for check in checks))
                losses = self._losses(checks, went_back=went_back)
                self._raise_marks(checks, mark, partial(self._save, losses))
        return 0

    def _advance_from_memory(self) -> bool:
        """Raise the marks without reading their saved states. Return False if that is unsafe."""
        poller, age_s = self._poller, clock.monotonic() - self._read_at
        if poller is None or poller.is_late or age_s > SAFETY_S:
            return False
        if self._own not in self._states or not self._is_assigned():
            return False
        now = self._read_us + int(age_s * 1_000_000)
        others = [store for store in self._stores if store.subject != database_subject(self._using)]
        checks = [check for store in others for check in self._read(store, self._states, now)]
        if any(each.found != (each.state.offered, each.state.identity) for each in checks):
            return False
        mark = max(now, self._newest + 1)
        self._raise_marks(checks, mark, partial(self._save_with_poll, poller, mark))
        return True

    def _save_with_poll(self, poller: Poller, mark: int, states: Mapping[str, MarkState]) -> None:
        own = self._states[self._own]
        states = {**states, self._own: replace(own, offered=mark, confirmed=mark)}
        write = _SAVE_WITH_POLL.format(identity=IDENTITY)
        moves = json.dumps(self._moves(states))
        params = {
            "moves": moves,
            "name": own.name,
            "old": own.confirmed,
            "new": mark,
            "identity": own.identity,
        }
        if not poller.poll_with(Writes(write, params)):
            raise CursorMoved
        self._states |= states

    def _save(self, losses: list[Loss], states: Mapping[str, MarkState]) -> None:
        """Save `states`, and empty `losses` into the same transaction."""
        claim = move_cursors(self._moves(states))
        run_if_cursor_unchanged(self._using, claim, *map(record_loss, losses))
        losses.clear()
        self._states |= states

    def _moves(self, states: Mapping[str, MarkState]) -> list[CursorMove]:
        """Return a compare-and-set that fails if another observer's marks have overtaken these."""
        return [
            CursorMove(cursor, 0, _as_text(self._states.get(cursor)), 0, _as_text(state))
            for cursor, state in states.items()
        ]

    def _read(
        self, store: MarkedStore, states: Mapping[str, MarkState], now: int
    ) -> Iterator[_Check]:
        prefix = _cursor_prefix(store.subject, store.file)
        parts = {name.removeprefix(prefix) for name in states if name.startswith(prefix)}
        if self._is_due(listing := f"{prefix}*"):
            with self._tolerating_outage(store, listing):
                parts.update(store.marks.parts())
        for part in sorted(parts):
            cursor = prefix + part
            state = states.get(cursor) or MarkState(name=self._name(cursor), address=store.address)
            if self._is_due(cursor) and abs(now - state.confirmed) >= store.marks.interval_us:
                with self._tolerating_outage(store, cursor):
                    yield _Check(store, part, cursor, state, store.marks.read(part, state))

    def _raise_marks(
        self, checks: Sequence[_Check], mark: int, save: Callable[[Mapping[str, MarkState]], None]
    ) -> None:
        offers = [
            (check, offer(check.state, check.found, address=check.store.address, mark=mark))
            for check in checks
        ]
        save({check.cursor: state for check, state in offers})
        self._newest = mark
        written = {}
        for check, state in offers:
            with self._tolerating_outage(check.store, check.cursor):
                if check.store.marks.write(check.part, state):
                    written[check.cursor] = replace(state, confirmed=mark)
        if written:
            save(written)

    def _losses(self, checks: Sequence[_Check], *, went_back: bool) -> list[Loss]:
        losses, unclear = list[Loss](), list[Loss]()
        for store, _, _, state, found in checks:
            if found.mark > state.offered:
                losses.append(self._coordinator_loss(state.offered, found.mark))
            kind = find_loss(state, found, address=store.address, watched_since=self._watched_since)
            if kind is not None:
                since, key = from_us(found.mark) if found.mark else None, str(state.offered)
                loss = Loss(store.subject, kind, since, unproven=store.verdicts, key=key)
                (losses if store.marks.reads_any_mark else unclear).append(loss)
        # A coordinator that went back looks for marks that have been replaced since.
        if went_back or any(loss.store == database_subject(self._using) for loss in losses):
            return losses
        return losses + unclear

    def _coordinator_loss(self, remaining: int, lost: int) -> Loss:
        return Loss(
            database_subject(self._using),
            LossKind.WENT_BACK if remaining else LossKind.EMPTIED,
            from_us(remaining) if remaining else None,
            unproven=tuple(VERDICTS.values()),
            key=str(lost),
        )

    def _name(self, cursor: str) -> str:
        """Name a new mark, so that a coordinator whose database was emptied finds it again."""
        if str(connections.settings[self._using]["NAME"]).startswith(TEST_DATABASE_PREFIX):
            return secrets.token_hex(8)  # Django empties a test database after each test.
        return _digest(database_address(self._using), cursor)

    def _is_due(self, key: str) -> bool:
        return clock.monotonic() >= self._retry_at.get(key, 0.0)

    @contextmanager
    def _tolerating_outage(self, store: MarkedStore, key: str) -> Iterator[None]:
        try:
            yield
        except OUTAGE_ERRORS as error:
            self._retry_at[key] = clock.monotonic() + RETRY_S
            logger.warning("cannot check %s for lost data: %s", store.subject, error)


def has_moved(using: str, alias: str, *, since_us: int) -> bool:
    """Return whether the settings have pointed a store at another server since that time."""
    states, _ = _read_states(using, _cursor_prefix(alias))
    return any(
        state.moved > since_us or state.address != store_address(alias) for state in states.values()
    )


def store_address(alias: str) -> str:
    """Return a value that changes when a store's settings name another server, prefix or file."""
    store = registry.settings_of(alias)
    if store.using:
        return database_store_address(store.using, store.options.get("location"))
    return url_address(store.location) + store.prefix


def database_store_address(using: str, lock_file: object = None) -> str:
    """Return the `store_address` that a store in this database has, or would have."""
    return _digest(database_address(using), lock_file)


def url_address(location: str) -> str:
    """Return a value that changes with the server in a URL, but not with its credentials."""
    return _digest(redact(location))


def database_address(using: str) -> str:
    """Return a value that changes when an alias in DATABASES names another database."""
    return _digest(*(connections.settings[using][key] for key in ("HOST", "PORT", "NAME")))


def _digest(*values: object) -> str:
    return sha256(" ".join(map(str, values)).encode()).hexdigest()[:16]


def _cursor_prefix(*names: str) -> str:
    return ":".join(("mark", conf.current().node, *names, ""))


def _read_states(using: str, prefix: str) -> tuple[dict[str, MarkState], int]:
    ((rows, now, _),) = database.rows(using, _READ_STATES, (prefix,))
    return {name: MarkState(**json.loads(text)) for name, text in json.loads(rows).items()}, now


def _as_text(state: MarkState | None) -> str:
    return "" if state is None else json.dumps(asdict(state))
