"""The pre-commit phase of three-phase commit.

Before the decision, each branch records in its own database that all branches have voted yes.
"""

from collections.abc import Sequence

import django.db
from django.db import connections

from coordination.connections.django_db import database
from coordination.connections.django_db.deadlines import translate_connection_errors
from coordination.connections.django_db.durability import MAKE_DURABLE
from coordination.exceptions import CoordinationError
from coordination.failpoints import hit
from coordination.transactions.branches.idempotency_barrier import local_time
from coordination.transactions.core.types import BranchWork
from coordination.transactions.errors import InDoubt

OP = "precommit"
INSERT = """
INSERT INTO concord_barrier (branch_gid, op, reason, after_commit, at)
VALUES (%s, %s, '', NULL, coalesce(%s, CURRENT_TIMESTAMP))
ON CONFLICT (branch_gid, op) DO NOTHING"""
INSERT_DURABLY = f"{INSERT} RETURNING {MAKE_DURABLE}"
EXISTS = "SELECT 1 FROM concord_barrier WHERE branch_gid = %s AND op = %s"


def record(works: Sequence[BranchWork]) -> list[int]:
    """Record in each branch's own database that all votes were yes (three-phase pre-commit).

    Return the numbers of the branches whose row was written. Raises InDoubt if every write failed.
    """
    done: list[int] = []
    last_error: Exception | None = None
    for work in works:
        if work.using not in connections:
            last_error = InDoubt(
                f"the database of {work.participant} is not configured in this process"
            )
            continue
        insert = INSERT_DURABLY if database.is_postgresql(work.using) else INSERT
        try:
            hit("branch.precommit.before")
            with (
                translate_connection_errors(work.using),
                connections[work.using].cursor() as cursor,
            ):
                cursor.execute(insert, (work.branch_gid, OP, local_time(work.using)))
            hit("branch.precommit.after")
        except (django.db.Error, CoordinationError) as error:
            connections[work.using].close()
            last_error = error
        else:
            done.append(work.seq)
    if last_error is not None and not done:
        raise InDoubt(str(last_error)) from last_error
    return done


def is_recorded(using: str, branch_gid: str) -> bool:
    """Return whether the branch's database has recorded that all of the votes were yes.

    That record is the pre-commit row of three-phase commit. Raises StoreUnavailable or
    OutcomeUnknown.
    """
    with translate_connection_errors(using), connections[using].cursor() as cursor:
        cursor.execute(EXISTS, (branch_gid, OP))
        return cursor.fetchone() is not None
