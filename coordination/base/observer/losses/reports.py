"""Describes a loss of data, and records it in the coordinator's database."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from enum import StrEnum
from hashlib import sha256
from typing import Final

from coordination import conf
from coordination.connections.django_db.database import Statement

NAMES_MAX: Final = 10
VERDICTS: Final = {
    "transaction": "atomicity",
    "lock": "mutual_exclusion",
    "counter": "counter_history",
    "queue": "queue_balance",
    "cache": "cache_staleness",
}
"""The verdict of each type of object."""

_RECORD: Final = """
INSERT INTO concord_loss (store, kind, key, since, until, lost, unproven, names)
VALUES (%(store)s, %(kind)s, %(key)s, %(since)s::timestamptz,
    coalesce(%(until)s::timestamptz, clock_timestamp()),
    %(lost)s::jsonb, %(unproven)s::jsonb, %(names)s::jsonb)
ON CONFLICT (store, kind, key) DO NOTHING
"""


class LossKind(StrEnum):
    """What happened to a store. The values are stored."""

    EMPTIED = "emptied"
    WENT_BACK = "went_back"
    """The store has an earlier state, as after a restore, a lossy restart or a failover."""
    DELETED = "deleted"
    """Some keys or rows are gone."""
    EVENTS_GONE = "events_gone"
    """An event stream no longer has changes that the observer had read from it."""
    REPLACED = "replaced"
    """A copy has replaced the database, and nothing shows whether the copy is complete."""


@dataclass(frozen=True, slots=True)
class Loss:
    """A finding that a store has lost data."""

    store: str
    """An alias in STORES, or the result of `cache_subject` or `database_subject`."""
    kind: LossKind
    since: datetime | None = None
    """The start of the affected period, if it is known."""
    until: datetime | None = None
    """The end of the affected period. None means now."""
    lost: Mapping[str, int] = field(default_factory=dict)
    """What is known to be lost, such as `{"messages": 50}`. A store's reports are added up."""
    unproven: Sequence[str] = ()
    """The verdicts that cannot hold until an operator acknowledges the loss."""
    names: Sequence[tuple[str, str]] = ()
    """The type and the record's key of some affected objects, such as `("queue", "redis mail")`."""
    key: str = ""
    """Identifies the finding. By default, `since`, `lost`, `unproven` and `names` do."""


def record_loss(loss: Loss) -> Statement:
    """Return SQL that records a loss, unless it is recorded or even acknowledged already."""
    since, until = (at and at.isoformat() for at in (loss.since, loss.until))
    lost = json.dumps({what: count for what, count in sorted(loss.lost.items()) if count})
    unproven, names = json.dumps(sorted(loss.unproven)), sorted(loss.names)
    key = sha256(json.dumps(loss.key or [since, lost, unproven, names]).encode()).hexdigest()[:32]
    params = {
        "store": loss.store,
        "kind": LossKind(loss.kind).value,
        "key": key,
        "since": since,
        "until": until,
        "lost": lost,
        "unproven": unproven,
        "names": json.dumps(names[:NAMES_MAX]),
    }
    return Statement(_RECORD, params)


def lost_stores_sql(verdict: str) -> str:
    """Return an SQL expression that lists the stores whose losses keep a verdict from holding.

    `verdict` is an SQL expression. The result is text, or null if there is no such store.
    """
    return f"""(SELECT string_agg(DISTINCT store, ', ') FROM concord_loss
        WHERE acknowledged_at IS NULL AND unproven ? {verdict})"""  # noqa: S608


def cache_subject(alias: str) -> str:
    """Return the name under which the losses of an alias in CACHES are reported."""
    return f"cache {alias}"


def database_subject(using: str) -> str:
    """Return the name under which a database's losses are reported: its store's, if it has one."""
    stores = conf.current().stores.values()
    return min((each.alias for each in stores if each.using == using), default=f"database {using}")
