"""The sweeper's job that deletes expired inbox records, also after their writers have stopped."""

import logging
from typing import Final

from django.db.models.functions import Now

from coordination.base.observer.database_jobs import DatabaseJob
from coordination.base.observer.polling_loop import DueWork
from coordination.connections.database_errors import DATABASE_ERRORS
from coordination.connections.django_db.deadlines import statement_deadline
from coordination.connections.django_db.introspection import has_table, writable_aliases
from coordination.connections.django_db.replicas import is_replica
from coordination.queues.inbox import repository
from coordination.queues.inbox.repository import BATCH_SIZE
from coordination.queues.inbox.retention import PRUNE_EVERY_S
from coordination.queues.inbox.tables import InboxRecord

logger = logging.getLogger(__name__)

TABLE: Final = InboxRecord._meta.db_table
# The delay lets a steady stream of records expire in batches.
_NEXT_DUE: Final = "SELECT min(forget_at) + interval '1 minute' FROM concord_inbox"


def job() -> DatabaseJob:
    """Return the job that prunes the inbox of a database."""
    work = DueWork(sql=_NEXT_DUE, poll_s=PRUNE_EVERY_S, batch=BATCH_SIZE, table=TABLE)
    return DatabaseJob(name="Pruning the inbox of", step=step, work=work)


def step(using: str) -> int:
    """Delete one batch of expired records, and return its size."""
    if is_replica(using) or not has_table(using, TABLE):
        return 0
    with statement_deadline(using):
        is_due = InboxRecord.objects.using(using).filter(forget_at__lt=Now()).exists()
    return repository.prune(using) if is_due else 0


def prune_all() -> None:
    """Delete the expired records of every database."""
    for using in writable_aliases():
        try:
            while step(using) >= BATCH_SIZE:
                pass
        except DATABASE_ERRORS as error:
            logger.warning("Could not prune the inbox of %r: %s", using, error)
