"""Chooses which process becomes the owner of an unowned key in a write-migrate cache.

A key's owner is the one process that reads it from its own memory. The cache's `OWNER` option
selects one of the policies defined here. A policy never moves a key that already has an owner.
"""

from collections.abc import Callable, Sequence

from django.utils.module_loading import import_string

from coordination.caches.client.options import OPTIONS_PATH
from coordination.caches.stores.redis.write_migrate.ownership import NodeOwnership, PlacementPolicy
from coordination.kernel.reprs import short_repr
from coordination.kernel.settings.validators import SettingsError, match
from coordination.membership.ring import Ring

OwnerFunction = Callable[[str, str], str | None]
"""A project's own function for `OPTIONS["OWNER"]`, which chooses the owner of an unowned key.

It gets the key's name in Redis and the name of the calling process (node). It returns the name of
the process that should own the key, or None to leave the key unowned.
"""


def make_placement(option: str, ownership: NodeOwnership) -> PlacementPolicy:
    """Return the policy that `OPTIONS["OWNER"]` names.

    Raises a settings error unless it is "writer", "next_reader", "home" or the dotted path of an
    `OwnerFunction`.
    """
    if name := match(option, _POLICIES):
        return _POLICIES[name](ownership)
    try:
        function = import_string(option)
    except ImportError as error:
        raise SettingsError(
            f"{OPTIONS_PATH}['OWNER'] must be {', '.join(map(repr, _POLICIES))} or the dotted "
            f"path of a function, not {short_repr(option)}: {error}"
        ) from error
    if not callable(function):
        raise SettingsError(
            f"{OPTIONS_PATH}['OWNER'] is {short_repr(option)}, which is not a function."
        )
    return CustomPlacement(ownership, function)


class WriterOwns:
    """The OWNER policy "writer": the process that writes an unowned key becomes its owner."""

    def __init__(self, ownership: NodeOwnership) -> None:
        self._ownership = ownership

    def after_write(self, key: bytes) -> str | None:
        return self._ownership.node

    def after_read(self, key: bytes) -> str | None:
        return None

    def update_nodes(self, nodes: Callable[[], Sequence[str]]) -> None:
        """Do nothing: this policy chooses a key's owner without knowing the other processes."""


class NextReaderOwns(WriterOwns):
    """The OWNER policy "next_reader": the first process that reads an unowned key becomes its
    owner.

    A write does not make the writer the owner.
    """

    def after_write(self, key: bytes) -> str | None:
        return None

    def after_read(self, key: bytes) -> str | None:
        return self._ownership.node


class CustomPlacement(WriterOwns):
    """The OWNER policy in which the project's own function chooses the owner of an unowned key."""

    def __init__(self, ownership: NodeOwnership, choose_owner: OwnerFunction) -> None:
        super().__init__(ownership)
        self._choose_owner = choose_owner

    def after_write(self, key: bytes) -> str | None:
        return self._choose_owner(key.decode(), self._ownership.node)

    after_read = after_write


class RingPlacement(WriterOwns):
    """The OWNER policy "home": a hash ring of the live processes assigns each unowned key its
    owner.
    """

    def __init__(self, ownership: NodeOwnership) -> None:
        super().__init__(ownership)
        self._ring = Ring.of({})

    def after_write(self, key: bytes) -> str | None:
        return self._ring.owner(key) if self._ring.members else None

    after_read = after_write

    def update_nodes(self, nodes: Callable[[], Sequence[str]]) -> None:
        """Rebuild the hash ring if the live processes, which `nodes()` returns, have changed."""
        members = dict.fromkeys(nodes(), 1)
        if members != self._ring.members:
            self._ring = Ring.of(members)


_POLICIES: dict[str, Callable[[NodeOwnership], PlacementPolicy]] = {
    "writer": WriterOwns,
    "next_reader": NextReaderOwns,
    "home": RingPlacement,
}
