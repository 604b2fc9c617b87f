"""Write-migrate: each key has one owner, who reads it from memory; others ask for it."""

from collections import OrderedDict
from typing import Any, ClassVar

from coordination import runtime
from coordination.caches.backend import CoherentCache
from coordination.caches.near import Held
from coordination.caches.owners import OwnersTiers
from coordination.caches.tiers import Tiers


class WriteMigrateCache(CoherentCache):
    """`BACKEND: "coordination.caches.WriteMigrateCache"`; `OPTIONS` says who owns what.

    A write is in Redis before it returns, so that an owner that dies loses nothing.
    """

    made_of: ClassVar[type[Tiers]] = OwnersTiers
    tiers: OwnersTiers

    def readable(self) -> OrderedDict[bytes, Held]:
        """See `CoherentCache`; no copy, where it has to be the newest and alone does not say so."""
        return OrderedDict() if self.tiers.only_newest else super().readable()

    @property
    def node(self) -> str:
        """What this process is called as an owner."""
        runtime.check_fork()
        return self.tiers.ownership.node

    def owner(self, key: Any, version: int | None = None) -> str | None:
        """The node that owns a key; None where nobody does."""
        return self.tiers.values.owner(self._name(key, version))

    def migrate(self, key: Any, to: str, version: int | None = None) -> bool:
        """Make another node the owner of a key, and bring the value to its memory.

        False where there is no value. Raises InvalidArgument when no such node is there, and
        StoreUnavailable when the owner does not let go: then the key stays where it is.
        """
        return self.tiers.values.hand_over(self._name(key, version), to)

    def nodes(self) -> list[str]:
        """The nodes that keys can migrate to."""
        return self.tiers.values.nodes_there()

    def drain(self, node: str | None = None) -> None:
        """Let a node own nothing from now on until its process ends: by default this one.

        It is no node any more, and goes on to read and write. Raises InvalidArgument when no such
        node is there, StoreUnavailable, and OutcomeUnknown when it does not answer in time.
        """
        if node in (None, self.node):
            self.tiers.listener.drain()
        else:
            self.tiers.values.drain(node)
