"""What Concord uses a database for, and the tables that each use needs."""

from collections.abc import Iterable
from enum import StrEnum
from typing import Final

from django.apps import apps

from coordination.routers import LABEL


class DatabaseRole(StrEnum):
    """One use of a database. The last three are the modes of a participant that writes there."""

    COORDINATOR = "coordinator"
    """It stores the distributed transactions."""
    LOCKS = "locks"
    BLOCK = "block"
    """It is in ATOMIC_DATABASES."""
    XA = "xa"
    TCC = "tcc"
    SAGA = "saga"


type Roles = frozenset[DatabaseRole]

_MODELS: Final = {
    DatabaseRole.COORDINATOR: ("Transaction", "Branch", "Event"),
    DatabaseRole.LOCKS: (
        "Event",
        "LockRow",
        "LockClaim",
        "LockAnswer",
        "LockFloor",
        "CounterRow",
        "CounterAnswer",
    ),
    DatabaseRole.BLOCK: ("Barrier", "Witness"),
    DatabaseRole.XA: ("Witness",),
    DatabaseRole.TCC: ("Barrier",),
    DatabaseRole.SAGA: ("Barrier",),
}


def required_tables(roles: Iterable[DatabaseRole]) -> list[str]:
    """Return the tables that a database with these roles needs."""
    return sorted(tables_of({name for role in roles for name in _MODELS[role]}))


def tables_of(model_names: Iterable[str]) -> list[str]:
    """Return the tables of these models of Concord."""
    return [apps.get_model(LABEL, name)._meta.db_table for name in model_names]
