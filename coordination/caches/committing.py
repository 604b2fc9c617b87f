"""Removing values together with the commit of what they were computed from.

    in the transaction     a row that tells what is to be removed
    just before COMMIT     the values are removed and marked: nobody can keep another
    after it               they are removed again, the marks and the row as well

Whoever dies behind COMMIT leaves marks, which end by themselves, and the row, which `concord sweep`
carries out. A rollback, also to a savepoint, takes the row and the rest along.
"""

import logging
import secrets
from collections.abc import Sequence
from types import MethodType
from typing import TYPE_CHECKING
from weakref import WeakSet

from django.db import DEFAULT_DB_ALIAS, DatabaseError, InterfaceError, connections, transaction
from django.db.backends.base.base import BaseDatabaseWrapper

from coordination.connections import tenants
from coordination.connections.catalogue import has_table
from coordination.connections.database import commit_is_held
from coordination.connections.testcase import is_innermost
from coordination.exceptions import CoordinationError, InvalidArgument, NotSupportedByStore
from coordination.failpoints import hit
from coordination.kernel.reprs import short_repr

if TYPE_CHECKING:
    from coordination.caches.tables import CacheRemoval
    from coordination.caches.tiers import Tiers

logger = logging.getLogger(__name__)

MARK_MS = 10_000
"""A commit that takes longer is made good by its row alone."""
PATIENCE_MS = 500
"""How long a commit waits for a cache that does not answer."""


class Removal:
    """What one call removes with one commit."""

    def __init__(self, tiers: "Tiers", names: Sequence[bytes], row: "CacheRemoval") -> None:
        """Nothing happens before the commit."""
        self.tiers = tiers
        self.names = names
        self.row = row
        # Django asks for it when a hook fails.
        self.__qualname__ = "delete_on_commit"
        self.silent: set[Tiers] = set()
        """Caches that have not answered since the commit; those of one commit share it."""
        _open.add(self)

    def mark(self) -> bool:
        """Remove them, and let nobody keep what he read before; False if the cache is silent."""
        token = self.row.token
        try:
            self.tiers.delete_many(
                self.names, token=token, mark_ms=MARK_MS, deadline_ms=PATIENCE_MS
            )
        except CoordinationError as error:
            logger.warning("a commit goes on without cache %s: %s", self.tiers.name, error)
            return False
        return True

    def __call__(self) -> None:
        """After the commit: remove them for good."""
        hit("cache.commit.after")
        _open.discard(self)
        if self.tiers in self.silent:
            return
        try:
            self.tiers.delete_many(self.names, token=self.row.token)
            with tenants.activated({}):
                self.row.delete(using=self.row._state.db)
        except (CoordinationError, DatabaseError, InterfaceError) as error:
            logger.warning("left to concord sweep: %s of cache %s", error, self.tiers.name)
            self.silent.add(self.tiers)


_open: WeakSet[Removal] = WeakSet()
"""Those whose transaction has not ended, in this process."""


def delete_on_commit(tiers: "Tiers", names: Sequence[bytes]) -> None:
    """Remove values with the commit of every transaction that is open here; without one, now.

    Raises InvalidArgument where a project commits by hand: nobody would tell of that commit.
    """
    for name in names:
        if b"\0" in name:
            raise InvalidArgument(
                f"The cache key {short_repr(name.decode())} has a NUL character, which "
                "delete_on_commit() cannot store in the database. Use a key without it.",
                store=tiers.name,
            )
    begun = [each for each in connections.all(initialized_only=True) if each.connection is not None]
    opened = [
        each
        for each in begun
        if each.in_atomic_block and not is_innermost(each.alias) and not _is_read_only(each)
    ]
    for each in begun:
        if not each.autocommit and not each.in_atomic_block:
            raise InvalidArgument(
                f"Database {each.alias!r} has autocommit off, so its commit removes nothing from "
                f"cache {tiers.name!r}: use atomic(), or delete after the commit.",
                store=tiers.name,
            )
    if not opened:
        tiers.delete_many(names)
    for connection in opened:
        with tenants.activated({}):  # `concord sweep` reads the public schema
            row = _write(tiers, names, using=connection.alias)
        if commit_is_held(connection.alias):
            continue  # whoever commits what is prepared knows of no caches: `relaying` does
        _mark_before_commit(connection)
        transaction.on_commit(Removal(tiers, names, row), using=connection.alias, robust=True)


def _is_read_only(connection: BaseDatabaseWrapper) -> bool:
    """Return whether this is a replica, on which ATOMIC_REQUESTS may have opened a transaction."""
    if connection.alias == DEFAULT_DB_ALIAS or connection.vendor != "postgresql":
        return False
    with connection.cursor() as cursor:
        cursor.execute("SHOW transaction_read_only")
        return bool(cursor.fetchone() == ("on",))


def _write(tiers: "Tiers", names: Sequence[bytes], *, using: str) -> "CacheRemoval":
    # Caches may be used before the models are there.
    from coordination.caches.aliases import tiers_by_alias
    from coordination.caches.tables import CacheRemoval

    table = CacheRemoval._meta.db_table
    if not has_table(using, table):
        raise NotSupportedByStore(
            f"Database {using!r} has no table {table} for what its commits remove: name "
            "coordination.routers.CoordinationRouter in DATABASE_ROUTERS and run manage.py migrate "
            f"coordination --database={using}.",
            store=tiers.name,
        )
    aliases = [alias for alias, one in tiers_by_alias().items() if one is tiers]
    if not aliases:
        raise InvalidArgument(f"Cache {tiers.name!r} is not one of CACHES.", store=tiers.name)
    return CacheRemoval.objects.using(using).create(
        cache=aliases[0], names=[name.decode() for name in names], token=secrets.token_hex(8)
    )


def is_changing(tiers: "Tiers", name: bytes) -> bool:
    """Whether a transaction of this thread has changed what the value is computed from."""
    return bool(_open) and any(
        removal.tiers is tiers and name in removal.names
        for connection in connections.all(initialized_only=True)
        for removal in _removals(connection)
    )


def _mark_before_commit(connection: BaseDatabaseWrapper) -> None:
    """Django has hooks for what follows a commit, and none for what precedes it."""
    if "commit" not in vars(connection):
        connection.commit = MethodType(_commit, connection)  # type: ignore[method-assign]


def _commit(connection: BaseDatabaseWrapper) -> None:
    del connection.commit
    # Of several removals from one cache the first alone waits for it, before the commit and after.
    silent: set[Tiers] = set()
    silent_after: set[Tiers] = set()
    for removal in _removals(connection):
        removal.silent = silent_after
        if removal.tiers not in silent and not removal.mark():
            silent.add(removal.tiers)
    connection.commit()


def _removals(connection: BaseDatabaseWrapper) -> list[Removal]:
    """Of its transaction, without those of savepoints that were rolled back."""
    return [hook[1] for hook in connection.run_on_commit if isinstance(hook[1], Removal)]
