"""Who is to own a key that nobody owns. It is asked only then: a new answer alone moves nothing."""

from collections.abc import Callable, Sequence
from typing import Protocol

from django.utils.module_loading import import_string

from coordination.caches.owning import Ownership
from coordination.kernel.reprs import short_repr
from coordination.kernel.settings_rules import SettingsFault
from coordination.membership.ring import Ring

Place = Callable[[str, str], str | None]
"""Of a project: gets a key, as it is in Redis, and the node that uses it; gives the node that is to
own it, or None for nobody."""


class Placing(Protocol):
    """Who owns a key from now on: a node, or None for nobody."""

    def after_write(self, key: bytes) -> str | None:
        """When this process has written it."""

    def after_read(self, key: bytes) -> str | None:
        """When this process has read it."""

    def learn(self, nodes: Callable[[], Sequence[str]]) -> None:
        """It is told now and then: the `nodes` that can own keys may be others."""


def placing(option: str, ownership: Ownership) -> Placing:
    """What `OPTIONS["OWNER"]` means for this process.

    Raises SettingsFault unless it is "writer", "next_reader", "home" or the dotted path of a
    `Place`.
    """
    if option in _KNOWN:
        return _KNOWN[option](ownership)
    try:
        return Placed(ownership, import_string(option))
    except ImportError as error:
        raise SettingsFault(
            f"OPTIONS['OWNER'] must be {', '.join(map(repr, _KNOWN))} or the dotted path of a "
            f"function, not {short_repr(option)}: {error}"
        ) from error


class Writer:
    """Whoever writes a key owns it."""

    def __init__(self, ownership: Ownership) -> None:
        self._ownership = ownership

    def after_write(self, key: bytes) -> str | None:
        return self._ownership.node

    def after_read(self, key: bytes) -> str | None:
        return None

    def learn(self, nodes: Callable[[], Sequence[str]]) -> None:
        """It does not matter who is there."""


class NextReader(Writer):
    """Whoever reads a key first after somebody wrote it owns it."""

    def after_write(self, key: bytes) -> str | None:
        return None

    def after_read(self, key: bytes) -> str | None:
        return self._ownership.node


class Placed(Writer):
    """The project says who."""

    def __init__(self, ownership: Ownership, place: Place) -> None:
        super().__init__(ownership)
        self._place = place

    def after_write(self, key: bytes) -> str | None:
        return self._place(key.decode(), self._ownership.node)

    after_read = after_write


class Home(Writer):
    """The ring of the nodes that are there says who."""

    def __init__(self, ownership: Ownership) -> None:
        super().__init__(ownership)
        self._ring = Ring.of({})

    def after_write(self, key: bytes) -> str | None:
        return self._ring.owner(key) if self._ring.members else None

    after_read = after_write

    def learn(self, nodes: Callable[[], Sequence[str]]) -> None:
        """Make another ring if they are others."""
        members = dict.fromkeys(nodes(), 1)
        if members != self._ring.members:
            self._ring = Ring.of(members)


_KNOWN: dict[str, Callable[[Ownership], Placing]] = {
    "writer": Writer,
    "next_reader": NextReader,
    "home": Home,
}
