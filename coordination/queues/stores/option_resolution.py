"""Combines a queue's saved options with the settings and the code of this process."""

from __future__ import annotations

import json
from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import TYPE_CHECKING

from coordination.queues.core import declarations
from coordination.queues.core.declarations import Fields
from coordination.queues.core.types import Declaration, SavedOptions
from coordination.queues.stores.defaults import default_fields

if TYPE_CHECKING:
    from coordination.connections.redis.durability import StoreDurability

Change = Callable[[Declaration], SavedOptions]
"""A function that returns the options to save, given a queue's current declaration."""

options_in_code: dict[tuple[str, str], Fields] = {}
"""The options of the consumers and task backends loaded in this process, by store and queue."""


def resolve(store: str, name: str, saved: SavedOptions) -> Declaration:
    """Return the options that apply to a queue in this process."""
    in_code = options_in_code.get((store, name))
    return declarations.resolve(name, saved, defaults=default_fields(), in_code=in_code)


def decode_declaration(store: str, name: str, text: str | bytes) -> Declaration:
    """Return the options that apply to a queue for which its store has saved this JSON."""
    return resolve(store, name, declarations.from_fields(json.loads(text)))


class DeclaringStore(ABC):
    """Implements `declare` and `update_declaration` of `QueueStore` for every store."""

    alias: str
    durability: StoreDurability | None = None

    def declare(self, name: str, given: Fields, *, replace: bool = False) -> Declaration:
        """See `QueueStore.declare`."""
        in_code = options_in_code.get((self.alias, name))
        initial = declarations.initial(name, given, defaults=default_fields(), in_code=in_code)
        if replace:
            return self.update_declaration(
                initial, lambda current: declarations.with_changes(current.saved, given)
            )
        declared = self.update_declaration(
            initial, lambda current: declarations.with_given(current, given, in_code=in_code)
        )
        return declarations.require_match(declared, given, store=self.alias, in_code=in_code)

    def update_declaration(self, queue: Declaration, change: Change) -> Declaration:
        """See `QueueStore.update_declaration`."""
        current = self.save_declaration(queue)
        saved = change(current)
        if saved == current.saved:
            return current
        return self._replace_declaration(current, resolve(self.alias, queue.name, saved))

    @abstractmethod
    def save_declaration(
        self, queue: Declaration, *, replace: bool = False, deadline_ms: int | None = None
    ) -> Declaration:
        """See `QueueStore.save_declaration`."""

    def _replace_declaration(self, current: Declaration, new: Declaration) -> Declaration:
        return self.save_declaration(new, replace=True)
