"""An acquisition that shares the grant of an earlier one."""

from typing import TYPE_CHECKING

from coordination.locks.client.grant import Acquisition, Grant, GrantRenewer
from coordination.locks.core.types import Granted


class NestedGrant(Grant):
    """A `Grant` without a lease of its own: it reads and changes that of `outer`."""

    def __init__(self, outer: Grant) -> None:
        self.outer = outer
        self.acquisition = Acquisition()

    if not TYPE_CHECKING:  # mypy would accept every misspelt attribute

        def __getattr__(self, name: str) -> object:
            return getattr(object.__getattribute__(self, "outer"), name)

    @property
    def stored(self) -> Grant:
        return self.outer.stored

    def extend_for_reentry(
        self, *, ttl_ms: int, max_hold_ms: int | None, renewals: GrantRenewer | None
    ) -> None:
        self.outer.extend_for_reentry(ttl_ms=ttl_ms, max_hold_ms=max_hold_ms, renewals=renewals)

    def release_in_store(self, *, deadline_ms: int | None = None) -> None:
        self.outer.release_in_store(deadline_ms=deadline_ms)

    def update_lease(self, held: Granted, *, sent_at: float) -> None:
        self.outer.update_lease(held, sent_at=sent_at)

    def read_confirmation(self, *, timeout_s: float) -> bool:
        return self.outer.read_confirmation(timeout_s=timeout_s)

    def mark_lost(self, reason: str) -> None:
        self.outer.mark_lost(reason)

    def mark_removed(self) -> None:
        self.outer.mark_removed()
