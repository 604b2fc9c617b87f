"""Makes `migrate` advance the PostgreSQL sequences that a move of the database has left behind."""

import sys
from typing import Any, Final

from django.core.management import CommandError
from django.db import DatabaseError, connections, router

from coordination.health.doctor.sequences import SAMPLED_MESSAGES, find_lagging
from coordination.routers import LABEL

MARGIN: Final = 1_000
"""Covers the numbers that running processes take meanwhile.

It must stay far below 250,000, the distance at which unobserved events are dropped.
"""
_ADVANCE: Final = "SELECT setval(%s::regclass, greatest(%s, nextval(%s::regclass)) + %s)"


def advance_after_migrate(*, using: str, verbosity: int = 1, **kwargs: Any) -> None:
    """Receive `post_migrate`, which is sent even if there was no migration to apply."""
    connection = connections[using]
    # `flush` sends the signal too, without a plan.
    if "plan" not in kwargs or connection.vendor != "postgresql":
        return
    if not router.allow_migrate(using, LABEL):  # also in a tenant's schema
        return
    # W118's result cannot be reused: the check runs before the migrations, and may be skipped.
    with connection.cursor() as cursor:
        if not find_lagging(cursor, messages_max=SAMPLED_MESSAGES):
            return  # An ordinary deploy does not read the backlog.
        for sequence in find_lagging(cursor):
            name = sequence.name
            highest = sequence.highest_stored
            try:
                cursor.execute(_ADVANCE, [name, highest, name, MARGIN])
            except DatabaseError as error:
                raise CommandError(
                    f"The sequence {name} must be advanced past {highest}, but that failed: "
                    f"{error}. Run migrate as the role that owns Concord's tables."
                ) from error
            if verbosity:
                output = kwargs.get("stdout") or sys.stdout
                output.write(f"  Advanced the sequence {name} past {highest}.\n")
