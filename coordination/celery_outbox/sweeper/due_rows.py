"""Advances the rows of one database whose time has come."""

import logging
from dataclasses import replace
from typing import Final

from coordination.base.portable_sql import PortableSql
from coordination.celery_outbox import secret_removal
from coordination.celery_outbox.core.states import CeleryState
from coordination.celery_outbox.sweeper import (
    discarded_rows,
    saved_rows,
    surroundings,
    sweep_states,
)
from coordination.celery_outbox.sweeper.broker_records import UNWATCHED_US, BrokerAddresses
from coordination.celery_outbox.sweeper.due_times import FirstDue
from coordination.celery_outbox.sweeper.repository import DueMessages
from coordination.celery_outbox.sweeper.vanished_messages import QueueCheck
from coordination.celery_outbox.worker import broker_reports
from coordination.connections.database_errors import DATABASE_ERRORS
from coordination.exceptions import CoordinationError
from coordination.runtime import clock

logger = logging.getLogger(__name__)

CHECK_S: Final = 2.0
CHECK_SHARE: Final = 0.2
"""The largest part of its time that the sweeper spends on checks, rather than on sending."""


def sweep(using: str, first_due: FirstDue, *, now_us: int, batch_size: int) -> int:
    """Find lost messages, send a batch of saved ones and prune. Return the largest batch's size."""
    brokers = surroundings.addresses()
    rows = DueMessages(using, brokers.own)
    state = sweep_states.of(using)
    if (started_at := clock.monotonic()) >= state.check_at:
        try:
            _hold_unwatched(rows, brokers, first_due, now_us)
            _find_lost(rows, brokers, first_due, now_us)
        except (CoordinationError, *DATABASE_ERRORS) as error:  # which must not hold up sending
            logger.warning("Could not search for lost Celery tasks in %r: %s", using, error)
        now = clock.monotonic()
        state.check_at = max(now + CHECK_S, started_at + (now - started_at) / CHECK_SHARE)
    first_saved_us = now_us if first_due.saved_us is None else first_due.saved_us
    secret_removal.retain_before_sending(
        PortableSql(using), first_us=first_saved_us, limit=batch_size
    )
    sent = saved_rows.send(
        using, batch_size=batch_size, brokers=brokers.own, due_after_us=first_saved_us - 1
    )
    sizes = [sent]
    if first_due.discarded_us is not None:
        sizes.append(
            discarded_rows.report(
                using, batch_size=batch_size, other_brokers=brokers.others, now_us=now_us
            )
        )
    if first_due.ended_us is not None:
        sizes.append(rows.prune(now_us, first_us=first_due.ended_us))
    return max(sizes)


def _hold_unwatched(
    rows: DueMessages, brokers: BrokerAddresses, first_due: FirstDue, now_us: int
) -> None:
    until_us, watched = now_us - UNWATCHED_US, {*brokers.own, *brokers.others}
    firsts_us = {CeleryState.SAVED: first_due.saved_us, CeleryState.SENT: first_due.sent_us}
    for state, first_us in firsts_us.items():
        if first_us is None or first_us > until_us:
            continue
        if held := rows.hold_unwatched(
            state, first_us=first_us, until_us=until_us, watched=watched
        ):
            logger.warning(
                "%d Celery tasks were made for a broker that no sweeper watches. They are held "
                "until an operator sends them to this broker or discards them.",
                held,
            )


def _find_lost(
    rows: DueMessages, brokers: BrokerAddresses, first_due: FirstDue, now_us: int
) -> None:
    if first_due.running_us is None and first_due.sent_us is None:
        return
    if not broker_reports.apply_all(surroundings.projects_app(), rows.using):
        return  # a later report may account for a silent run
    if (first_us := first_due.running_us) is not None:
        resent, lost = rows.expire_runs(now_us, first_us=first_us, other_brokers=brokers.others)
        if resent or lost:
            logger.warning(
                "Workers have stopped during Celery tasks: %d are sent again, and %d are lost.",
                resent,
                lost,
            )
    if first_due.sent_us is not None and (waiting := rows.waiting_queues()):
        seen = surroundings.read(waiting, brokers)
        empty_us = sweep_states.of(rows.using).empty_us
        empty_us |= {queue: now_us for queue, depth in seen.depths.items() if not depth}
        seen = replace(seen, empty_us=empty_us)
        for queue in seen.depths:
            QueueCheck(rows, queue, waiting[queue], seen, now_us).run()
