"""Implements `tx.add()`, which changes a counter as part of a distributed transaction.

Additions are collected until the transaction commits. This module also lists and releases holds:
the amounts that prepared but unfinished transactions have reserved on counters.
"""

from collections.abc import Iterable, Mapping
from typing import Any

from coordination import counters, registry
from coordination.counters.core.types import CounterRules
from coordination.counters.participants import NAME
from coordination.counters.stores.backends import counter_holds
from coordination.exceptions import InvalidArgument
from coordination.kernel.capacity_holds import HoldState
from coordination.kernel.settings.values import REDIS
from coordination.transactions.participants import branch_plan
from coordination.transactions.participants.effect_providers import (
    COUNTER,
    StagedEffects,
    register_provider,
)


class CounterEffects:
    """Implements `tx.add()` for transactions, and manages the amounts reserved on counters."""

    client_module = "coordination.counters.api"

    def stage(
        self, effects: StagedEffects, name_or_counter: Any, amount: int, options: Mapping[str, Any]
    ) -> None:
        """Add `amount` to the total that the transaction will add to this counter on commit."""
        is_counter = isinstance(name_or_counter, counters.Counter)
        target = name_or_counter if is_counter else counters.counter(name_or_counter, **options)
        if is_counter and options:
            raise InvalidArgument(
                "Counter options in tx.add() cannot be combined with a Counter object: pass them "
                "to counter() instead.",
                name=target.name,
            )
        key = (NAME, target.name, target.store)
        args: dict[str, Any] = {"counter": target.name, "using": target.store, "amount": amount}
        args |= _options_of(target.rules)
        branch_plan.make_enlistment(
            NAME, args
        )  # validate this amount before it disappears in the sum
        staged = effects.get(key)
        if staged is not None:
            if {**staged, "amount": amount} != args:
                raise InvalidArgument(
                    f"counter {target.name!r} was already used with different options in this "
                    "transaction; pass the same options each time.",
                    name=target.name,
                )
            args["amount"] += staged["amount"]
        if registry.technology_of(registry.settings_of(target.store)) == REDIS:
            registry.redis_durability(target.store).verify_before_prepare()
        effects.put(key, args)

    def list_holds(self, store: str) -> Iterable[tuple[str, str, int]]:
        """Return the amounts that unfinished transactions have reserved on this store's counters.

        Each item is (counter name, id of the transaction branch, amount).
        """
        return counter_holds(store).kept()

    def release_hold(self, store: str, name: str, branch: str) -> bool:
        """Release the amount that a transaction branch has reserved on the counter `name`.

        Return False if it is too late, because the amount was already added to the counter.
        """
        holds = counter_holds(store)
        return holds.cancel(CounterRules(name), branch=branch) is HoldState.CANCELLED


def _options_of(rules: CounterRules) -> dict[str, int | None]:
    """Return the options for which `counter()` gives these rules."""
    bounds = {"minimum": rules.minimum, "maximum": rules.maximum}
    passed = {option: bound for option, bound in bounds.items() if bound is not None}
    return {"initial": rules.initial, "shards": rules.shards} | passed | dict.fromkeys(rules.lifted)


register_provider(COUNTER, CounterEffects())
