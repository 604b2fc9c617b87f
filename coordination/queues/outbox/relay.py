"""Publishes outbox rows to their queues, retrying until the store confirms them.

The messages of one `publish` or `publish_many` call are sent with that call's op id (idempotency
key). The store therefore publishes them only once, even if a relay process is killed before it
deletes the rows, or if two relays run at the same time.
"""

import logging
import threading
from collections.abc import Iterable, Sequence
from datetime import timedelta
from functools import partial

import django.db
from django.db import connections
from django.db.models import BigIntegerField, Exists, OuterRef, Q, QuerySet
from django.db.models.functions import Coalesce, Now

from coordination import conf
from coordination.base.observer.database_jobs import DatabaseJob
from coordination.base.observer.polling_loop import DueWork
from coordination.connections.django_db.deadlines import statement_deadline
from coordination.connections.django_db.introspection import has_table
from coordination.connections.django_db.orm_isolation import read_committed
from coordination.connections.django_db.replicas import is_replica
from coordination.exceptions import (
    CoordinationError,
    OutcomeUnknown,
    QueuePaused,
    StoreUnavailable,
    Unroutable,
)
from coordination.failpoints import hit
from coordination.queues.core.types import OutgoingMessage
from coordination.queues.outbox.carried_options import declare_carried
from coordination.queues.outbox.tables import OutboxMessage
from coordination.queues.stores.backends import queue_store
from coordination.queues.stores.publishing import PARTLY_REJECTED, publish
from coordination.runtime.retry import pause_ms

logger = logging.getLogger(__name__)

BATCH_SIZE = 100
"""The maximum number of publish calls whose messages are relayed in one database transaction."""
ROUNDS_MAX = 10
ALL_QUEUES = ""
"""Used instead of a queue name to mean every queue of a store."""
IDLE_S = 0.5
BACKOFF_MS, BACKOFF_MS_MAX = 1_000, 60_000
ERROR_LENGTH_MAX = 500
NEXT_DUE = "SELECT min(due_at) FROM concord_outbox WHERE first IS NULL"


def relay(using: str, op: str | None = None) -> int:
    """Publish the outbox messages that are due, or only those of the publish call `op`, to their
    queues. Return the number of messages that the stores confirmed.

    Messages that cannot be published stay in the outbox with their error, and are retried with
    backoff.
    """
    if op is None:
        return _relay_batch(using, _due(using))
    rows = OutboxMessage.objects.using(using)
    grouped = rows.filter(op=op).exclude(group="")
    groups = {(row.store, row.queue, row.group) for row in grouped.only("store", "queue", "group")}
    if not groups:
        return _relay_batch(using, _due_and_reachable(using).filter(op=op))
    return _relay_groups(using, groups)


def _relay_groups(using: str, groups: Iterable[tuple[str, str, str]]) -> int:
    """Publish the due outbox messages of these message groups in order, and return their number.

    Each group is a (store, queue, group name) tuple. Messages that later transactions added to
    these groups are published too. Such a transaction may have been unable to relay its own
    messages after its commit, because an earlier message of the group was locked in the outbox.
    """
    in_groups = Q()
    for store, queue, group in groups:
        in_groups |= Q(store=store, queue=queue, group=group)
    ops = OutboxMessage.objects.using(using).filter(in_groups).values("op")
    relayed = 0
    for _ in range(ROUNDS_MAX):
        more = _relay_batch(using, _due_and_reachable(using).filter(op__in=ops))
        relayed += more
        if not more:
            break
    return relayed


def has_outbox(using: str) -> bool:
    """Return whether the database has the outbox table."""
    return has_table(using, OutboxMessage._meta.db_table)


def relay_all() -> int:
    """Publish the due outbox messages of every database that has an outbox. Errors are logged."""
    return sum(_relay_database(using) for using in connections.settings)


def job(stop: threading.Event) -> DatabaseJob:
    """Return the job that publishes a database's outbox messages. `stop` ends a batch early."""
    return DatabaseJob(
        name="Relaying the outbox of",
        step=partial(_relay_database, stop=stop),
        work=DueWork(sql=NEXT_DUE, poll_s=IDLE_S, batch=BATCH_SIZE, table="concord_outbox"),
    )


def _relay_database(using: str, stop: threading.Event | None = None) -> int:
    try:
        if not is_replica(using) and has_outbox(using):
            with statement_deadline(using):
                return _relay_batch(using, _due(using), stop)
    except django.db.Error as error:
        logger.warning(
            "could not relay the outbox of database %s, so its messages stay unpublished: %s",
            using,
            str(error).strip(),
        )
    return 0


def _relay_batch(
    using: str, publications: QuerySet[OutboxMessage], stop: threading.Event | None = None
) -> int:
    """Publish one batch of outbox messages, delete their rows, and return the number confirmed.
    `publications` selects the first row of each publish call.
    """
    if connections[using].features.has_select_for_update_skip_locked:
        publications = publications.select_for_update(skip_locked=True)
    done: list[str] = []
    relayed = 0
    with read_committed(using):
        unusable: set[tuple[str, str]] = set()
        for first in publications.order_by("id")[:BATCH_SIZE]:
            if stop is not None and stop.is_set():
                break
            if unusable & {(first.store, ALL_QUEUES), (first.store, first.queue)}:
                continue
            rows = _rows_of(first, using=using)
            if _has_earlier_in_group(rows, done, using=using):
                continue
            try:
                _publish(rows)
            except Exception as error:  # noqa: BLE001  another version may have written the row
                unusable |= _postpone(first, error, using=using)
            else:
                done.append(first.op)
                relayed += len(rows)
        hit("outbox.publish.after")
        OutboxMessage.objects.using(using).filter(op__in=done).delete()
    return relayed


def _due(using: str) -> QuerySet[OutboxMessage]:
    """Return the first outbox row of each publish call that is due. Exclude calls that must wait
    for an earlier, postponed message of the same group.
    """
    rows = OutboxMessage.objects.using(using)
    postponed = _before(rows, _position(OuterRef("first"), OuterRef("id"))).filter(
        store=OuterRef("store"),
        queue=OuterRef("queue"),
        group=OuterRef("group"),
        due_at__gt=Now(),
    )
    blocked = rows.filter(op=OuterRef("op")).exclude(group="").filter(Exists(postponed))
    # Compare with the database's clock, which also set `due_at`.
    return rows.filter(first=None, due_at__lte=Now()).filter(~Exists(blocked))


def _due_and_reachable(using: str) -> QuerySet[OutboxMessage]:
    """Return the first outbox row of each due publish call whose store is not known to be down.

    The `on_commit` hook that publishes a transaction's messages uses this instead of `_due`, so
    that the application does not wait for a store that recently failed to respond. `concord sweep`
    publishes the skipped messages later.
    """
    unreachable = Q()
    for error in (StoreUnavailable, OutcomeUnknown):
        unreachable |= Q(error__startswith=f"{error.code}: ")
    postponed = OutboxMessage.objects.using(using).filter(
        unreachable, store=OuterRef("store"), first=None, due_at__gt=Now()
    )
    return _due(using).filter(~Exists(postponed))


def _before(rows: QuerySet[OutboxMessage], first: int | Coalesce) -> QuerySet[OutboxMessage]:
    """Return the outbox `rows` of all publish calls that precede a given call.

    `first` is the id of that call's first row.
    """
    return rows.alias(stands=_position("first", "id")).filter(stands__lt=first)


def _position(first: str | OuterRef, id_: str | OuterRef) -> Coalesce:
    """Return a database expression that sorts outbox rows by the publish call that wrote them.

    Its value is the id of the call's first row, so it is the same for all rows of one call.
    """
    return Coalesce(first, id_, output_field=BigIntegerField())


def _rows_of(first: OutboxMessage, *, using: str) -> list[OutboxMessage]:
    if first.size == 1:
        return [first]
    return list(OutboxMessage.objects.using(using).filter(op=first.op).order_by("number"))


def _has_earlier_in_group(
    rows: Sequence[OutboxMessage], done: Sequence[str], *, using: str
) -> bool:
    """Return whether the outbox still has an earlier message in the same group as any of `rows`.

    Another process may be relaying that message right now, or may have died before it could.
    """
    groups = {row.group for row in rows} - {""}
    if not groups:
        return False
    first = rows[0]
    in_groups = OutboxMessage.objects.using(using).filter(
        store=first.store, queue=first.queue, group__in=groups
    )
    return _before(in_groups, first.id).exclude(op__in=done).exists()


def _publish(rows: Sequence[OutboxMessage]) -> None:
    first = rows[0]
    store = queue_store(first.store)
    queue = declare_carried(store, first.queue, first.given)
    batch = [OutgoingMessage(**row.outgoing) for row in rows]
    result_ttl_ms = conf.current().op_id_ttl_ms
    publish(store, queue, batch, op=first.op, result_ttl_ms=result_ttl_ms, digest=first.content)


def _postpone(first: OutboxMessage, error: Exception, *, using: str) -> set[tuple[str, str]]:
    """Schedule a later retry for the publish call whose first outbox row is `first`.

    Other outbox messages that would fail with the same `error` are postponed too, so that they do
    not hold up the rest. Return `{(store, queue)}` if the error makes a queue unusable, `{(store,
    ALL_QUEUES)}` if it makes the whole store unusable, and an empty set otherwise.
    """
    wait_ms = pause_ms(first.attempts + 1, base_ms=BACKOFF_MS, cap_ms=BACKOFF_MS_MAX)
    logger.warning(
        "could not relay message %s; it stays in the outbox of %s and will be retried: %s",
        first.message,
        using,
        error,
    )
    due_at = Now() + timedelta(milliseconds=wait_ms)
    kind = error.code if isinstance(error, CoordinationError) else type(error).__name__
    if is_own_fault := isinstance(error, OutcomeUnknown) and error.reason == PARTLY_REJECTED:
        kind = "partly_rejected"
    error_text = f"{kind}: {error}"[:ERROR_LENGTH_MAX]
    rows = OutboxMessage.objects.using(using)
    rows.filter(op=first.op).update(attempts=first.attempts + 1, error=error_text, due_at=due_at)
    others = rows.filter(first=None, store=first.store, due_at__lte=Now())
    if isinstance(error, StoreUnavailable | OutcomeUnknown) and not is_own_fault:
        unusable = (first.store, ALL_QUEUES)
    elif isinstance(error, QueuePaused | Unroutable):
        unusable = (first.store, first.queue)
        others = others.filter(queue=first.queue)
    else:
        return set()
    if connections[using].features.has_select_for_update_skip_locked:
        # Skip rows that another relay has locked. That relay postpones them itself.
        others = others.select_for_update(skip_locked=True)
    ops: Iterable[str] = others.values_list("op", flat=True)
    if connections[using].vendor == "mysql":
        ops = list(ops)  # MySQL cannot select from the table that it updates
    rows.filter(op__in=ops).update(error=error_text, due_at=due_at)
    return {unusable}
