"""Decides whether a task belongs to this project, or to another one that shares its queue.

A node can be renamed and a database moved, so one difference in the sender's identity proves
nothing. The task's result row then decides: only the sender's database has it.
"""

import logging
import time
from collections.abc import Sequence
from fnmatch import fnmatchcase
from functools import lru_cache
from typing import Final

from coordination import conf
from coordination.django_tasks.database_retry import retry_during_outage
from coordination.django_tasks.tables import TaskRow
from coordination.queues.api import Delivery
from coordination.queues.core.resent_ids import original_of
from coordination.security.project_identity import HEADER, ProjectIdentity, own_identity
from coordination.workers.heartbeats.neighbours import neighbours_of

logger = logging.getLogger(__name__)

ROW_PAUSES_S: Final = (0, 0.02, 0.2, 0.8)
"""The pauses before each look for a result row, which is inserted just after the publish."""
NEW_MESSAGE_S: Final = 5
"""An older message gets one look, or another project's backlog would occupy every thread."""


def foreign_sender(delivery: Delivery, *, using: str, accepted: Sequence[str]) -> str | None:
    """Describe the other project that enqueued a task. Return None if this project may run it.

    `using` is the database of the results, and `accepted` holds the patterns of ACCEPT_FROM.
    """
    sender, own = ProjectIdentity.read(delivery.headers.get(HEADER)), own_identity()
    same_node, same_database = sender.node == own.node, sender.shares_database(own)
    if (same_node and same_database) or any(fnmatchcase(sender.node, each) for each in accepted):
        return None
    if not sender.node:
        return _unidentified_sender(delivery, using, own)
    label = f"node {sender.node!r}{'' if same_database else ' with another database'}"
    # Projects that share the database of a store also share its result rows.
    row_decides = using == conf.current().transactions.using or sender.address == own.address
    is_identified = bool(sender.database and own.database)
    if same_node and row_decides and not is_identified:
        return _unidentified_sender(delivery, using, own)
    may_be_ours = same_database or (same_node and row_decides)
    if (same_database and is_identified) or (may_be_ours and _has_row(delivery, using)):
        _warn_once(label)
        return None
    return label


def _unidentified_sender(delivery: Delivery, using: str, own: ProjectIdentity) -> str | None:
    """Like `foreign_sender`, for an earlier release or a sender that could not reach its database.

    The task's row may have been lost.
    """
    if _has_row(delivery, using):
        return None
    for each in neighbours_of(delivery.queue.store.alias):
        if not each.shares_database(own):
            return f"probably node {each.node!r}"
    logger.warning("Running %r, which has no result row and may be another project's.", delivery)
    return None


def _has_row(delivery: Delivery, using: str) -> bool:
    id_ = original_of(delivery.id)
    is_new = time.time() - delivery.published_at.timestamp() < NEW_MESSAGE_S
    for pause_s in ROW_PAUSES_S if is_new else (0,):
        time.sleep(pause_s)
        if retry_during_outage(TaskRow.objects.using(using).filter(pk=id_).exists, using=using):
            return True
    return False


@lru_cache(maxsize=64)
def _warn_once(sender: str) -> None:
    logger.warning("Running tasks of %s, whose results belong in this project's database.", sender)
