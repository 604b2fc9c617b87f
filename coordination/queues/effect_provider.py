"""Lets distributed transactions publish to queues with `tx.publish()`.

It also lists and releases holds: queue capacity that a prepared transaction has reserved for the
messages it will publish on commit.
"""

from collections.abc import Iterable, Mapping
from typing import Any

from coordination import queues
from coordination.exceptions import InvalidArgument
from coordination.kernel.capacity_holds import HoldState
from coordination.queues.core import declarations
from coordination.queues.participants import NAME, message_id
from coordination.queues.stores import defaults
from coordination.queues.stores.backends import hold_durability, queue_holds
from coordination.transactions.participants.effect_providers import (
    QUEUE,
    StagedEffects,
    register_provider,
)


class QueueEffects:
    """Implements `tx.publish()` for transactions, and manages the capacity reserved in queues."""

    client_module = "coordination.queues.api"

    def stage(
        self, effects: StagedEffects, name_or_queue: Any, body: Any, options: Mapping[str, Any]
    ) -> str:
        """Add a message to those that the transaction will publish on commit, and return its id."""
        message = {**options, "body": body}
        using = message.pop("using", None)
        is_queue = isinstance(name_or_queue, queues.Queue)
        target = name_or_queue if is_queue else queues.queue(name_or_queue, using=using)
        if is_queue and using is not None:
            raise InvalidArgument(
                "using= cannot be combined with a Queue object, which already has a store. "
                "Pass using= to queue() instead.",
                name=target.name,
            )
        alias = target.store.alias
        key = (NAME, target.name, alias)
        staged = effects.get(key) or {"messages": [], "declared": {}}
        args = {
            "queue": target.name,
            "using": alias,
            "declared": staged["declared"] | _declared_options(target),
            "messages": [*staged["messages"], message],
        }
        if (durability := hold_durability(alias)) is not None:
            durability.verify_before_prepare()
        effects.put(key, args)
        number = len(staged["messages"])
        return message_id(effects.gid, queue=target.name, store=alias, number=number)

    def list_holds(self, store: str) -> Iterable[tuple[str, str, int]]:
        """Return the queue capacity that prepared transactions have reserved in a store.

        Each item is (queue name, id of the transaction branch, number of messages).
        """
        return queue_holds(store).kept()

    def release_hold(self, store: str, name: str, branch: str) -> bool:
        """Release the capacity that a transaction branch has reserved in the queue `name`.

        Return False if the branch's messages were already published.
        """
        holds = queue_holds(store)
        declaration = declarations.initial(name, {}, defaults=defaults.default_fields())
        return holds.cancel(declaration, [], branch=branch) is HoldState.CANCELLED


def _declared_options(target: queues.Queue) -> dict[str, Any]:
    """Return the options that the caller passed for `target`, as keyword arguments of `queue()`."""
    return {
        declarations.OPTION_NAMES[field]: value / 1000 if field.endswith("_ms") else value
        for field, value in target.given.items()
    }


register_provider(QUEUE, QueueEffects())
