"""Writes, reads and tampers with the audit log."""

from contextlib import contextmanager

from django.db import connection, transaction

from coordination.security.audit.actions import Action
from coordination.security.audit.api import intervention
from coordination.security.audit.results import ONE_CHANGE
from coordination.security.audit.tables import AuditEntry

WHO = {"actor": "alice", "reason": "the holder is stuck"}


@contextmanager
def pausing(name="mail", **options):
    """Return an intervention that reports one change."""
    with intervention(Action.PAUSE_QUEUE, object="queue", name=name, **WHO | options) as record:
        yield record
        record.counts = ONE_CHANGE


def outcomes():
    """Return the latest entry of each intervention, in order."""
    first_entries = AuditEntry.objects.filter(intent=None).order_by("number")
    return [getattr(entry, "result", entry) for entry in first_entries]


def tamper(sql):
    """Run SQL as the tables' owner can: with the triggers turned off."""
    with transaction.atomic(), connection.cursor() as cursor:
        cursor.execute("ALTER TABLE concord_audit_entry DISABLE TRIGGER USER")
        cursor.execute(sql)
        cursor.execute("ALTER TABLE concord_audit_entry ENABLE TRIGGER USER")
