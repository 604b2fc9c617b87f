"""The participant `concord.counter.add`, which adds to a counter in a distributed transaction.

In PostgreSQL, the addition is part of the prepared database transaction. In other stores, the
prepare phase reserves the amount (a hold), so that the counter's minimum or maximum cannot make the
commit fail. The commit adds the reserved amount, and an abort releases it. A PostgreSQL server that
cannot prepare uses holds too; see `capacity_holds.with_holds`.
"""

from collections.abc import Mapping
from typing import Any

from coordination import conf, counters, registry
from coordination.connections.django_db.database import ConnectionLost
from coordination.counters.client.validation import validate_integer
from coordination.counters.core.capacity_holds import bound_exceeded_error
from coordination.counters.core.types import (
    ChangeStatus,
    CounterChange,
    CounterOperation,
    CounterRules,
)
from coordination.counters.stores.backends import counter_holds, counter_store
from coordination.exceptions import (
    BoundExceeded,
    InvalidArgument,
    NotSupportedByStore,
    StoreUnavailable,
)
from coordination.failpoints import hit
from coordination.kernel.json_values import INTEGER_MAX
from coordination.kernel.settings.values import DATABASE
from coordination.kernel.suggestions import unknown_message
from coordination.transactions.core.types import Mode
from coordination.transactions.participants.capacity_holds import (
    register_held,
    remaining_ms,
    require_applied,
    require_cancelled,
    require_held,
    staged_mode,
)
from coordination.transactions.participants.context import Context
from coordination.transactions.participants.registry import Participant, ParticipantRoute, register

NAME = "concord.counter.add"
OPTIONS = ("counter", "amount", "using", "initial", "minimum", "maximum", "shards")
LIFTED = {"minimum": -INTEGER_MAX, "maximum": INTEGER_MAX}
"""What stands for a lifted bound in a branch's arguments, where None means the saved bound.

A transaction therefore cannot remove a bound.
"""


def place(args: Mapping[str, Any]) -> ParticipantRoute:
    """Validate a `tx.add()` call, and decide how its transaction branch will run. Does no I/O.

    The result has the branch's database, its mode, and its arguments (the store, the counter's
    options and the amount). The mode is XA (a prepared database transaction) on PostgreSQL, and TCC
    (try, confirm, cancel) on other stores. Raises InvalidName, InvalidArgument or
    NotSupportedByStore.
    """
    for option in args:
        if option not in OPTIONS:
            raise InvalidArgument(unknown_message("option", option, OPTIONS), name=NAME)
    if "counter" not in args:
        raise InvalidArgument(
            f"participant {NAME!r} needs the argument 'counter', the name of a counter.", name=NAME
        )
    options = {key: args[key] for key in args if key not in ("counter", "amount")}
    target = counters.counter(args["counter"], **options)
    amount = validate_integer(args.get("amount", 1), what="amount", name=target.name)
    store = registry.settings_of(target.store)
    return ParticipantRoute(
        # The database in which the branch records whether it has run (its barrier or witness row).
        using=store.using if store.backend == DATABASE else conf.current().transactions.using,
        mode=staged_mode(target.store),
        subject=f"{target.name}@{target.store}",
        args={"store": target.store, "rules": _encode_rules(target.rules), "amount": amount},
    )


def reserve(ctx: Context, store: str, rules: list[Any], amount: int) -> None:
    """Run the prepare phase of a distributed transaction's addition to a counter.

    On PostgreSQL, add the amount inside the branch's database transaction. On other stores, reserve
    the amount, so that adding it on commit cannot fail. If the amount could take the counter past
    its minimum or maximum, vote no, which aborts the transaction.
    """
    if staged_mode(store) is Mode.XA:
        _add(ctx, store, _decode_rules(rules), amount)
    else:
        hold(ctx, store, rules, amount)


def hold(ctx: Context, store: str, rules: list[Any], amount: int) -> None:
    """Reserve the amount, or vote no if the store or one of the counter's bounds rejects it."""
    try:
        held = counter_holds(store).hold(
            _decode_rules(rules), amount, branch=ctx.branch, remaining_ms=lambda: remaining_ms(ctx)
        )
    except (BoundExceeded, NotSupportedByStore) as error:
        ctx.vote_no(str(error))
    hit("effect.held")
    require_held(ctx, held)


def confirm(ctx: Context, store: str, rules: list[Any], amount: int) -> None:
    """Add the amount that `reserve` reserved, after the transaction has committed."""
    declared = _decode_rules(rules)
    state = counter_holds(store).apply(declared, amount, branch=ctx.branch)
    hit("effect.applied")
    require_applied(state, what=f"counter {declared.name!r} on {store!r}")


def cancel(ctx: Context, store: str, rules: list[Any], amount: int) -> None:
    """Release the amount that `reserve` reserved, after the transaction has aborted."""
    declared = _decode_rules(rules)
    state = counter_holds(store).cancel(declared, branch=ctx.branch)
    hit("effect.cancelled")
    require_cancelled(state, what=f"counter {declared.name!r} on {store!r}")


def ended(ctx: Context, store: str, rules: list[Any], amount: int) -> None:
    """Let the store delete its record of the amount that this branch reserved on the counter.

    This is called once the branch's outcome is saved, when the record is no longer needed.
    """
    counter_holds(store).forget(_decode_rules(rules), branch=ctx.branch)


def _add(ctx: Context, store: str, rules: CounterRules, amount: int) -> None:
    """Add `amount` to the counter inside the branch's PostgreSQL transaction.

    The counter's row stays locked until that transaction ends. No op id is needed to make the
    addition idempotent: the transaction also inserts a row that records the branch's commit (its
    witness row), and that row prevents a second commit.
    """
    change = CounterChange(CounterOperation.ADD, ctx.branch, amount)
    try:
        result = counter_store(store).cell(rules).change(change)
    except StoreUnavailable as error:
        if isinstance(error.__cause__, ConnectionLost):
            raise
        ctx.vote_no(f"{type(error).__name__}: {error}")
    if result.status is ChangeStatus.EXCEEDED:
        exceeded = bound_exceeded_error(
            rules.name, amount, value=result.value, bounds=result.bounds, store=store
        )
        ctx.vote_no(str(exceeded))


def _encode_rules(rules: CounterRules) -> list[Any]:
    minimum = LIFTED["minimum"] if "minimum" in rules.lifted else rules.minimum
    maximum = LIFTED["maximum"] if "maximum" in rules.lifted else rules.maximum
    return [rules.name, rules.initial, minimum, maximum, rules.shards]


def _decode_rules(encoded: list[Any]) -> CounterRules:
    rules = CounterRules(*encoded)
    if rules.minimum == LIFTED["minimum"]:
        rules = rules._replace(minimum=None, lifted=("minimum",))
    if rules.maximum == LIFTED["maximum"]:
        rules = rules._replace(maximum=None, lifted=(*rules.lifted, "maximum"))
    return rules


register(
    Participant(
        name=NAME,
        using="",
        mode=Mode.TCC,
        body=reserve,
        confirm=confirm,
        cancel=cancel,
        route=place,
        external_store=True,
        on_finished=ended,
    )
)
register_held(NAME, hold=hold, confirm=confirm, cancel=cancel)
