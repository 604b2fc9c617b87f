"""Rows of CELERY_OUTBOX in any state and of any age, for the tests of health and the pages."""

import secrets

import pytest
from django.db.models import F

from coordination import conf
from coordination.base.portable_sql import PortableSql
from coordination.celery_outbox import payloads, queue_workers, row_sql, stored_failures
from coordination.celery_outbox.core.loss_rules import LEASE_US
from coordination.celery_outbox.core.states import UNFINISHED, CeleryState
from coordination.celery_outbox.operator.databases import now_us
from coordination.celery_outbox.outgoing import PARAMETERS_HEADER
from coordination.celery_outbox.queue_workers import WorkerSighting
from coordination.celery_outbox.tables import CeleryMessage
from coordination.connections.celery.messages import EncodedMessage
from coordination.security.parameters import Parameters

SECOND_US = 1_000_000
_STARTED = ("running", "succeeded", "failed", "retried", "postponed", "lost")


@pytest.fixture
def celery_outbox(settings):
    """Turn the setting on, for no task that a test sends."""
    settings.COORDINATION = {**settings.COORDINATION, "CELERY_OUTBOX": ["shop.*"]}


def store_messages(state, count=1, *, ago_s=0, using="default", call=((), {}), **columns):
    """Insert rows that got their state `ago_s` ago, and return them. `call` has the arguments."""
    now = now_us(using)
    serializer = columns.pop("serializer", "json")
    headers = {
        "kwargsrepr": repr(call[1]),
        PARAMETERS_HEADER: {columns.get("task", "shop.send"): Parameters((), 0, "args")},
        **columns.pop("headers", {}),
    }
    message = EncodedMessage.encode([*call, {}], {"serializer": serializer, "headers": headers})
    failure = columns.pop("failure", None)
    is_sent = state != "saved"
    has_started = state in _STARTED
    defaults = {
        "node": conf.current().node,
        "task": "shop.send",
        "queue": "mail",
        "state": state,
        "sends": int(is_sent),
        "starts": int(has_started),
        "created_us": now,
        "sent_us": now * is_sent,
        "started_us": now * has_started,
        "due_us": now + LEASE_US,
        **dict.fromkeys(("retries", "priority", "eta_us", "expires_us"), 0),
    }
    ids = [secrets.token_hex(16) for _ in range(count)]
    rows = CeleryMessage.objects.using(using)
    rows.bulk_create(
        CeleryMessage(
            id=id_,
            payload=payloads.to_payload(message, id_),
            failure=failure and stored_failures.to_column(failure, id_),
            **{"task_id": secrets.token_hex(8), **defaults, **columns},
        )
        for id_ in ids
    )
    if state not in UNFINISHED:
        ending = row_sql.ending(CeleryState(state))
        sql = f"UPDATE {row_sql.TABLE} SET {ending} WHERE id {{among}}"
        PortableSql(using).change(sql, among=ids)
    stored = rows.filter(pk__in=ids)
    for column in ("created_us", "sent_us", "started_us", "ended_us", "due_us"):
        moved = F(column) - round(ago_s * SECOND_US)
        stored.filter(**{f"{column}__gt": 0}).update(**{column: moved})
    return list(stored)


def see_worker(queue="mail", *, ago_s=0, is_receiving=True):
    """Record a worker of a queue."""
    sighting = WorkerSighting(
        worker="w1", up_us=0, ago_us=ago_s * SECOND_US, is_receiving=is_receiving
    )
    queue_workers.record(sighting, [queue])


def states(using="default"):
    """Return the sorted states of all rows."""
    return sorted(CeleryMessage.objects.using(using).values_list("state", flat=True))
