"""The write-migrate backend: each key has one owner process, which reads it from memory."""

from collections import OrderedDict
from typing import Any, ClassVar

from coordination import runtime
from coordination.caches.backends.coherent import CoherentCache
from coordination.caches.client.tiers import Tiers
from coordination.caches.client.write_migrate.tiers import WriteMigrateTiers
from coordination.caches.core.types import LocalCopy


class WriteMigrateCache(CoherentCache):
    """A Redis cache in which a process can own a key, and then reads it from its own memory.

    Another writer first waits for the owner to release the key, so the owner's copy is current. A
    write is in Redis before it returns, so no data is lost if an owner dies.
    """

    tiers_class: ClassVar[type[Tiers]] = WriteMigrateTiers
    tiers: WriteMigrateTiers

    def fast_path_copies(self) -> OrderedDict[bytes, LocalCopy]:
        """Return the in-process copies that `get` may return without checking who owns the key.

        The result is empty unless the option READS is "snapshot". In the other modes, only the
        process that owns a key may read its local copy.
        """
        return OrderedDict() if self.tiers.bypasses_copies else super().fast_path_copies()

    @property
    def node(self) -> str:
        """This process's unique name as an owner of keys."""
        runtime.check_fork()
        return self.tiers.ownership.node

    def owner(self, key: Any, version: int | None = None) -> str | None:
        """Return the name of the process that owns a key, or None."""
        return self.tiers.values.owner(self._name(key, version))

    def migrate(self, key: Any, to: str, version: int | None = None) -> bool:
        """Make the process `to` the owner of a key, and load the value into its memory.

        Return False if the key has no value. Raises InvalidArgument if `to` is not one of
        `nodes()`, and StoreUnavailable if the current owner does not release the key. After either
        error, the owner is unchanged.
        """
        return self.tiers.values.transfer(self._name(key, version), to)

    def nodes(self) -> list[str]:
        """Return the names of the live processes that can own keys."""
        return self.tiers.values.live_nodes()

    def drain(self, node: str | None = None) -> None:
        """Make a process give up its keys, and own no others for as long as it runs.

        `node` is a name from `nodes()` and defaults to this process. The process can still read and
        write the cache. Raises InvalidArgument if the process is not live, and OutcomeUnknown if it
        does not respond in time. Can raise StoreUnavailable.
        """
        if node in (None, self.node):
            self.tiers.listener.drain()
        else:
            self.tiers.values.drain(node)
