"""Plants history and incidents for the dashboard's tests."""

import time
from datetime import timedelta

from django.utils import timezone

from coordination.base.observer.tables import Cursor
from coordination.connections.django_db import database
from coordination.health.charts.buckets import BucketId, Primitive, roll_up, round_down
from coordination.health.charts.sampler import TIME_CURSOR, save_statements
from coordination.health.records import Incident
from coordination.security.audit.tables import AuditEntry
from dashboard.history.charts import CHARTS
from tests.support.dashboard.interventions import interventions


def record_history(primitive, *, key="", ago_s=60, seconds=10, **measurements):
    """Add `measurements` to each ten-second bucket of the `seconds` that began `ago_s` ago."""
    now_s = int(time.time())
    first_s = round_down(now_s - ago_s)
    buckets = {
        BucketId(Primitive(primitive), key, start_s): measurements
        for start_s in range(first_s, first_s + seconds, 10)
    }
    database.run("default", *save_statements(roll_up(buckets, now_s)))
    Cursor.objects.update_or_create(name=TIME_CURSOR, defaults={"seq": round_down(now_s)})
    CHARTS.clear()


def record_incident(cause="sweeper_missing", *, ago_s=3_600, seconds=120, **fields):
    """Store an incident that began `ago_s` ago. It is open if `seconds` is None."""
    started_at = timezone.now() - timedelta(seconds=ago_s)
    ended_at = None if seconds is None else started_at + timedelta(seconds=seconds)
    incident = Incident.objects.create(
        cause=cause, started_at=started_at, ended_at=ended_at, **{"status": "down"} | fields
    )
    CHARTS.clear()
    return incident


def record_intervention(kind, name, *, ago_s=60, reason="The feed sent wrong rates"):
    """Store an operator's action on an object in the store `redis`."""
    at, number = timezone.now() - timedelta(seconds=ago_s), AuditEntry.objects.count() + 1
    interventions(1, first=number, at=at, actor="otto", object=kind, name=name, reason=reason)
    CHARTS.clear()
