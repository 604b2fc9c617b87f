"""The places in which several primitives leave values, for `concord reencrypt`."""

import json
from typing import Any

from coordination import conf, registry
from coordination.base.observer.feed import stream_key
from coordination.queues import history_reencryption as queues
from coordination.security.clear_errors import hide_all
from coordination.security.column_scan import EncryptedColumn, Row
from coordination.security.reencryption import ScannedBatch, ValueLocation
from coordination.security.stream_scan import scan_stream
from coordination.security.tables import Failure
from coordination.security.value_visits import ValueRewrite
from coordination.transactions import reencryption as transactions


def locations() -> list[ValueLocation]:
    """Return the table of failures and the dashboard's feed."""
    settings = conf.current()
    failures = EncryptedColumn(
        rows=Failure.objects.using(settings.transactions.using),
        column="detail",
        context_fields=("object", "name"),
        convert=_failure,
    ).location()
    if (alias := settings.transactions.mailbox) is None:
        return [failures]

    def scan_feed(_cursor: str | None, rewrite: bool) -> ScannedBatch:
        return scan_stream(registry.redis_store(alias), stream_key(settings.node), _entry, rewrite)

    return [failures, ValueLocation(name=f"feed in store {alias}", scan=scan_feed)]


def _failure(change: ValueRewrite, row: Row) -> Any:
    return change.json(row["detail"], Failure.context(row["object"], row["name"]))


def _entry(change: ValueRewrite, stored: bytes) -> bytes:
    entry = json.loads(stored)
    if entry["object"] == "queue":
        entry["data"] = queues.event_data(change, entry["data"])
    elif entry["object"] == "transaction":
        entry["data"] = transactions.event_data(change, entry)
        entry["row"] = hide_all(change, entry["row"])
    return json.dumps(entry, separators=(",", ":")).encode()
