"""Detects changes of the records with one statement, so that open pages repeat no other query.

`read_digest()` returns fingerprints of the records. Inside `reusing_results()`, a function
that is decorated with `until_changed()` returns its last result while those stay the same.
"""

from __future__ import annotations

import inspect
import json
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from functools import wraps
from typing import Any, Final, Literal, cast

import django.db
from django.db import connections

from coordination import conf
from coordination.base.observer.cursors import FEED_CURSOR
from coordination.connections.django_db.deadlines import custom_deadline
from coordination.health.charts.sampler import TIME_CURSOR
from coordination.health.queries import OBSERVER, parse_observer
from coordination.kernel.timestamps import from_us
from coordination.security.audit.tables import AuditEntry

from .. import limits
from ..database import QueryTimeoutError, is_table_unreadable, query_timeout
from ..format.timestamps import now_ms
from .freshness import Freshness, read_freshness
from .queries import ObserverPosition, feed_position


def _ago(ms: int) -> str:
    return f"%(now)s - interval '{ms} ms'"


def _sample_age(silent_ms: int) -> str:
    # A late sample counts as a change, or its page would show "unknown" until the next reread.
    return f"seen_at < {_ago(silent_ms // 2)}, seen_at < {_ago(silent_ms)}"


# The terms with `now` change when time alone changes a displayed state. The times of samples are
# left out, because they advance in an idle system too.
_STATE: Final = f"""
SELECT json_build_object(
  'observer', ({OBSERVER}),
  'position', (SELECT json_build_array(seq, epoch) FROM concord_cursor
    WHERE name = '{FEED_CURSOR}'),
  'verdicts', (SELECT json_agg(v) FROM concord_verdict v),
  'common', json_build_array(
    (SELECT (count(*), max(id)) FROM concord_violation WHERE acknowledged_at IS NULL),
    (SELECT max(id) FROM concord_incident),
    (SELECT json_agg((id, status) ORDER BY id) FROM concord_incident WHERE ended_at IS NULL),
    (SELECT max(number) FROM {AuditEntry._meta.db_table}),
    (SELECT count(*) FROM concord_lock_record WHERE disputed <> ''),
    (SELECT count(*) FROM concord_counter_record WHERE disputed <> ''),
    (SELECT (count(*), count(nullif(disputed, ''))) FROM concord_queue_record),
    (SELECT (count(*), count(nullif(disputed, ''))) FROM concord_cache_record),
    (SELECT max(changed_at) FROM concord_lock_record),
    (SELECT min(begun_at) FROM concord_transaction_record
      WHERE ended_at IS NULL AND begun_at >= {_ago(limits.IN_DOUBT_AFTER_MS)})),
  'locks', (SELECT %(now)s FROM concord_lock_record
    WHERE until BETWEEN %(now)s AND {_ago(-limits.ENDING_MS)} ORDER BY until LIMIT 1),
  'counters', (SELECT min(changed_at) FROM concord_counter_record
    WHERE shard = 0 AND changed_at > {_ago(limits.COUNTING_MS)}),
  'queues', json_build_array(
    (SELECT sum(hashtext((key, ready, delayed, in_flight, dead, published, acked, gap_at,
        publishing_paused, consuming_paused, {_sample_age(limits.QUEUE_SILENT_MS)},
        oldest_at < {_ago(limits.BACKING_UP_MS)})::text)) FROM concord_queue_record),
    (SELECT max(id) FROM concord_message_record),
    (SELECT (count(*), sum(done), max(stepped_at)) FROM concord_queue_sweep
      WHERE state = 'running')),
  'caches', (SELECT sum(hashtext((key, hits, fetched, absent, above, gaps, journal -> 'journal',
      jsonb_path_query_array(processes, '$.*.copies'),
      {_sample_age(limits.CACHE_SILENT_MS)})::text)) FROM concord_cache_record),
  'history', (SELECT (seq, (SELECT max(id) FROM concord_history)) FROM concord_cursor
    WHERE name = '{TIME_CURSOR}'))::text
"""  # noqa: S608


@dataclass(frozen=True, slots=True, kw_only=True)
class RecordsDigest:
    """The observer's progress, and fingerprints of its records unless they could not be read."""

    freshness: Freshness
    position: ObserverPosition
    verdicts: Sequence[Mapping[str, Any]] = ()
    fingerprints: Mapping[str, object] = field(default_factory=dict)


def read_digest() -> RecordsDigest:
    """Read the state of the records. Raises Django's errors if the database is unreachable."""
    try:
        with (
            query_timeout(limits.STATE_QUERY_S) as using,
            custom_deadline(connections[using], limits.STATE_DEADLINE_S),
            connections[using].cursor() as cursor,
        ):
            cursor.execute(_STATE, {"now": from_us(now_ms() * 1000)})
            found = json.loads(cursor.fetchone()[0])
    except (QueryTimeoutError, django.db.Error) as error:
        if not (isinstance(error, QueryTimeoutError) or is_table_unreadable(error)):
            raise
        # A table that is locked or not yet migrated must not hide a stopped observer.
        return RecordsDigest(freshness=read_freshness(), position=feed_position())
    freshness = Freshness.of(parse_observer(found.pop("observer")))
    seq, epoch = found.pop("position") or (0, "")
    found["common"] += [seq, epoch, freshness.is_stale]
    return RecordsDigest(
        freshness=freshness,
        position=ObserverPosition(seq=seq, epoch=epoch),
        verdicts=found.pop("verdicts") or (),
        fingerprints=found,
    )


_state: Final = ContextVar[RecordsDigest | None]("concord_record_state", default=None)
_results: Final[dict[object, tuple[object, object]]] = {}
conf.when_changed(_results.clear)  # the settings decide how values are masked and decrypted


@contextmanager
def reusing_results(state: RecordsDigest | None) -> Iterator[None]:
    """Let the block reuse the results of queries that ran while the records were in `state`."""
    token = _state.set(state if state and state.fingerprints else None)
    try:
        yield
    finally:
        _state.reset(token)


def current_digest() -> RecordsDigest | None:
    """Return the state of the enclosing `reusing_results()` block, if there is one."""
    return _state.get()


def until_changed[**Parameters, Result](
    *parts: Literal["locks", "counters", "queues", "caches", "history"],
    period_ms: int = limits.REREAD_MS,
) -> Callable[[Callable[Parameters, Result]], Callable[Parameters, Result]]:
    """Decorate a query, so that `reusing_results()` applies to it. Do not modify its results.

    The query runs again after any event, violation, incident or operator action, after a change in
    `parts`, and at each multiple of `period_ms`. A later `now_ms` or `as_of_ms` is not a change.
    """

    def decorate(query: Callable[Parameters, Result]) -> Callable[Parameters, Result]:
        signature = inspect.signature(query)

        @wraps(query)
        def read(*args: Parameters.args, **kwargs: Parameters.kwargs) -> Result:
            given = signature.bind(*args, **kwargs).arguments
            at_ms = given.pop("now_ms", 0) or given.pop("as_of_ms", 0)
            key = (query, *map(str, given.values()))
            if (state := current_digest()) is None:
                _results.pop(key, None)  # a page's updates must not be older than the page
                return query(*args, **kwargs)
            version = [state.fingerprints[part] for part in ("common", *parts)]
            version += [at_ms // period_ms, now_ms() // period_ms]
            known_version, result = _results.get(key, (None, None))
            if version != known_version:
                result = query(*args, **kwargs)
                if len(_results) >= limits.REUSED_RESULTS:
                    _results.clear()
                _results[key] = version, result
            return cast("Result", result)

        return read

    return decorate
