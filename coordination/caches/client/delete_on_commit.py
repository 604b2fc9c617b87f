"""`delete_on_commit`: deletes cached values when the transaction that changes their rows commits.

1. In the transaction, a `CacheRemoval` row is inserted that lists the cache keys.
2. Just before COMMIT, the values are deleted. Each key also gets a marker in Redis, which stops
   `get_or_set` from caching a value computed from the old rows.
3. After COMMIT, the values are deleted again, along with the markers and the row.

If the process dies after COMMIT, the markers expire, and `concord sweep` deletes the keys that the
row lists. A rollback, including one to a savepoint, discards the row and cancels steps 2 and 3.
"""

from __future__ import annotations

import logging
import secrets
from collections.abc import Sequence
from typing import TYPE_CHECKING
from weakref import WeakSet

import django.db
from django.db import DEFAULT_DB_ALIAS, connections, transaction
from django.db.backends.base.base import BaseDatabaseWrapper

from coordination import conf
from coordination.caches.client.aliases import tiers_by_alias
from coordination.caches.client.tiers import Tiers
from coordination.connections.django_db import lazy_transaction, tenants, transaction_events
from coordination.connections.django_db.deadlines import statement_deadline, translate_timeouts
from coordination.connections.django_db.introspection import has_table
from coordination.connections.django_db.testcase import is_innermost
from coordination.exceptions import CoordinationError, InvalidArgument, NotSupportedByStore
from coordination.failpoints import hit
from coordination.kernel.reprs import short_repr
from coordination.routers import migrate_advice

if TYPE_CHECKING:
    from coordination.caches.stores.tables import CacheRemoval

logger = logging.getLogger(__name__)

MARK_MS = 10_000
"""The longest time for which `delete_on_commit` stops `get_or_set` from storing a key.

This period starts just before COMMIT, so that a value computed from the old rows is not cached. If
the commit takes longer, such a value can be cached. It is then removed by the second deletion after
the commit, or by `concord sweep`.
"""
COMMIT_WAIT_MS = 500
"""How long a commit waits for a cache that does not respond."""


class PendingDeletion:
    """The cache keys that one `delete_on_commit` call has to delete.

    The object is callable, and is registered as the transaction's `on_commit` hook.
    """

    def __init__(self, tiers: Tiers, names: Sequence[bytes]) -> None:
        self.tiers = tiers
        self.names = names
        self.token = secrets.token_hex(8)
        self.row: CacheRemoval | None = None
        # Django logs this name when a hook raises.
        self.__qualname__ = "delete_on_commit"
        self.unreachable: set[Tiers] = set()
        """The caches for which a deletion after this commit has already failed.

        All `on_commit` hooks of one commit share this set, so that only one of them waits for an
        unreachable cache.
        """
        _pending.add(self)

    def insert_row(self, using: str) -> None:
        """Insert the row that lists the keys, unless it exists."""
        if self.row is None:
            # `concord sweep` reads the public schema.
            with translate_timeouts(using), tenants.activated({}):
                self.row = _insert_row(self.tiers, self.names, token=self.token, using=using)

    def mark(self) -> bool:
        """Delete the values and block `get_or_set` from storing new ones during the commit.

        Return False if the cache does not respond.
        """
        try:
            self.tiers.delete_many(
                self.names, token=self.token, mark_ms=MARK_MS, deadline_ms=COMMIT_WAIT_MS
            )
        except CoordinationError as error:
            logger.warning(
                "delete_on_commit could not reach cache %s before the commit; committing "
                "anyway: %s",
                self.tiers.name,
                error,
            )
            return False
        return True

    def __call__(self) -> None:
        """Delete the cached values after the commit, as `mark` did just before the commit.

        This also lets `get_or_set` store the keys again, and deletes the `CacheRemoval` row that
        lists them. After a failure the row stays, so that `concord sweep` can finish the work.
        """
        hit("cache.commit.after")
        _pending.discard(self)
        if self.tiers in self.unreachable:
            return
        try:
            self.tiers.delete_many(self.names, token=self.token)
            if self.row is not None:
                with statement_deadline(str(self.row._state.db)), tenants.activated({}):
                    self.row.delete(using=self.row._state.db)
        except (CoordinationError, django.db.Error) as error:
            logger.warning(
                "delete_on_commit failed after the commit (%s); `concord sweep` will delete the "
                "keys from cache %s",
                error,
                self.tiers.name,
            )
            self.unreachable.add(self.tiers)


_pending: WeakSet[PendingDeletion] = WeakSet()
"""The deletions in this process whose transaction is still open."""


def delete_on_commit(tiers: Tiers, names: Sequence[bytes]) -> None:
    """Delete cached values when this thread's transaction commits, or now if there is none.

    If transactions are open on several databases, the values are deleted after each commit. Raises
    InvalidArgument if autocommit is off, because Django runs no hooks for manual commits.
    """
    for name in names:
        if b"\0" in name:
            raise InvalidArgument(
                f"The cache key {short_repr(name.decode())} has a NUL character, which "
                "delete_on_commit() cannot store in the database. Use a key without it.",
                store=tiers.name,
            )
    connected = [
        each
        for each in connections.all(initialized_only=True)
        if lazy_transaction.is_waiting(each) or each.connection is not None
    ]
    in_transaction = [
        each
        for each in connected
        if each.in_atomic_block and not is_innermost(each.alias) and not _is_read_only(each)
    ]
    for each in connected:
        if not each.autocommit and not each.in_atomic_block:
            raise InvalidArgument(
                f"delete_on_commit() cannot be used while database {each.alias!r} has autocommit "
                f"off: a manual commit would delete nothing from cache {tiers.name!r}. Use "
                "atomic(), or call delete() after the commit.",
                store=tiers.name,
            )
    if not in_transaction:
        tiers.delete_many(names)
    for connection in in_transaction:
        deletion = PendingDeletion(tiers, names)
        events = transaction_events.of(connection)
        # In a block, the row would make every database take part in the commit.
        if events.group is None:
            deletion.insert_row(connection.alias)
        if not events.rejects_hooks:  # otherwise `concord sweep` deletes the keys
            events.before_commit.add(_mark_before_commit)
            transaction.on_commit(deletion, using=connection.alias, robust=True)


def _is_read_only(connection: BaseDatabaseWrapper) -> bool:
    """Return whether this is a read-only PostgreSQL connection, such as one to a replica.

    ATOMIC_REQUESTS may have opened a transaction on it, in which no `CacheRemoval` row can be
    written. The default database and ATOMIC_DATABASES are assumed to be writable.
    """
    if connection.alias == DEFAULT_DB_ALIAS or connection.vendor != "postgresql":
        return False
    if connection.alias in conf.current().atomic_databases:  # a query would make it join
        return False
    with translate_timeouts(connection.alias), connection.cursor() as cursor:
        cursor.execute("SHOW transaction_read_only")
        return bool(cursor.fetchone() == ("on",))


def _insert_row(tiers: Tiers, names: Sequence[bytes], *, token: str, using: str) -> CacheRemoval:
    # Imported here because caches can be used before the models are loaded.
    from coordination.caches.stores.tables import CacheRemoval

    table = CacheRemoval._meta.db_table
    if not has_table(using, table):
        raise NotSupportedByStore(
            f"delete_on_commit() needs the table {table}, which database {using!r} does not "
            f"have. {migrate_advice(using)}",
            store=tiers.name,
        )
    aliases = [alias for alias, candidate in tiers_by_alias().items() if candidate is tiers]
    if not aliases:
        raise InvalidArgument(
            f"Cache {tiers.name!r} is not listed in the CACHES setting. Add it there to use "
            "delete_on_commit() in a transaction.",
            store=tiers.name,
        )
    return CacheRemoval.objects.using(using).create(
        cache=aliases[0], names=[name.decode() for name in names], token=token
    )


def has_pending_deletion(tiers: Tiers, name: bytes) -> bool:
    """Return whether an open transaction of this thread has called `delete_on_commit` for the
    key.
    """
    return bool(_pending) and any(
        deletion.tiers is tiers and name in deletion.names
        for connection in connections.all(initialized_only=True)
        for deletion in _deletions(connection)
    )


def _mark_before_commit(connection: BaseDatabaseWrapper) -> None:
    """Delete the cached values that this transaction passed to `delete_on_commit`.

    This runs just before COMMIT. It also marks the keys in Redis, which blocks `get_or_set` from
    caching values computed from the old rows.
    """
    # Wait for an unreachable cache only once before the commit and once after it.
    unreachable: set[Tiers] = set()
    unreachable_after: set[Tiers] = set()
    for deletion in _deletions(connection):
        deletion.insert_row(connection.alias)
        deletion.unreachable = unreachable_after
        if deletion.tiers not in unreachable and not deletion.mark():
            unreachable.add(deletion.tiers)


def _deletions(connection: BaseDatabaseWrapper) -> list[PendingDeletion]:
    """Return the open transaction's `delete_on_commit` calls, except rolled-back ones."""
    return [hook[1] for hook in connection.run_on_commit if isinstance(hook[1], PendingDeletion)]
