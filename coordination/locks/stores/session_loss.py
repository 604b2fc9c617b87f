"""Lets a lock store report that this process may have lost all of its locks in that store.

ZooKeeper needs this, because its locks end with the session. The report goes through callbacks so
that the stores need not import `locks.client`.
"""

from collections.abc import Callable

from coordination.locks.stores.protocol import LockStore

_callbacks: list[Callable[[LockStore, str], None]] = []


def on_session_lost(callback: Callable[[LockStore, str], None]) -> None:
    """Register `callback(store, reason)`, to be called when a store's session may be lost.

    All locks that this process holds in that store may then be lost too.
    """
    _callbacks.append(callback)


def report_session_lost(store: LockStore, reason: str) -> None:
    """Notify the `on_session_lost` callbacks that this process may have lost its locks in `store`.

    No grant that was requested from the store before this call can be relied on.
    """
    for callback in _callbacks:
        callback(store, reason)
