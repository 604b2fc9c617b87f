"""SQL functions that run in the statement of a PostgreSQL queue operation, and commit with it."""

from dataclasses import dataclass
from functools import partial
from typing import Any, Literal

from coordination.queues.stores.protocol import QueueStore


@dataclass(slots=True)
class Companion:
    """A call of a SQL function. The operation decides when it runs, and with which parameters:

    - After a publish, it takes the publish's result and `argument`, and returns that result.
    - After a reserve, it takes the reserved messages, the op id and `argument`.
    - Before a settle, it takes only `argument`.

    It must be idempotent, because a retry of the operation runs it again.
    """

    operation: Literal["publish", "reserve", "settle"]
    function: str
    argument: str
    append_function: str | None = None
    """Replaces `concord_queue_append` and `function` in the usual publish. It takes the arguments
    of the first, and `argument` as `p_row`. It must itself recognize a retry for `RESULT_TTL_MS`.
    """
    body_index: int | None = None
    """Where the server puts the body of the one published message into `argument`, an array."""
    result: str | None = None
    """What the function returned after a publish or a reserve."""


class _StoreView:
    """Forwards every call to a PostgreSQL store, and adds arguments to one operation."""

    def __init__(self, store: QueueStore, operation: str, **arguments: object) -> None:
        self._store = store
        self._operation = operation
        self._arguments = arguments

    def __getattr__(self, name: str) -> Any:
        member = getattr(self._store, name)
        return partial(member, **self._arguments) if name == self._operation else member


def with_companion(store: QueueStore, companion: Companion | None) -> QueueStore:
    """Return a view of a PostgreSQL store that also runs `companion`, or without one, `store`."""
    if companion is None:
        return store
    return _StoreView(store, companion.operation, companion=companion)


def for_idle_queue(store: QueueStore) -> QueueStore:
    """Return a view whose `reserve` shares its call with other idle queues, if the store can."""
    can_share = getattr(store, "shares_idle_polls", False)
    return _StoreView(store, "reserve", is_idle=True) if can_share else store
