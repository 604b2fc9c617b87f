"""The public API of counters: `counter()`, `counter.window()` and `counter.rate_limit()`."""

import secrets
from collections.abc import Iterable, Sequence
from functools import partial

from coordination import registry
from coordination.counters.client.aio import in_thread
from coordination.counters.client.rate_limits import RateLimit, Window, make_rate_limit, make_window
from coordination.counters.client.validation import (
    BATCH_MAX,
    HISTORY_MAX,
    SAVED,
    describe_value,
    validate_integer,
    validate_op_id,
    validate_rules,
)
from coordination.counters.core.capacity_holds import bound_exceeded_error
from coordination.counters.core.types import (
    ChangeResult,
    ChangeStatus,
    CounterChange,
    CounterHistoryEntry,
    CounterOperation,
    CounterReading,
    CounterRules,
)
from coordination.counters.interventions import manual_change
from coordination.counters.stores.backends import counter_store
from coordination.exceptions import (
    BoundExceeded,
    ConflictError,
    CoordinationError,
    InvalidArgument,
    InvalidName,
    NotSupportedByStore,
)
from coordination.kernel import names
from coordination.kernel.durations import Seconds
from coordination.kernel.iterables import list_of
from coordination.kernel.names import Name
from coordination.kernel.reprs import short_repr
from coordination.kernel.text_sanitizer import bounded_text
from coordination.security.audit.actions import Action
from coordination.security.audit.results import ONE_CHANGE, ONE_SKIPPED, ActionCounts


class Counter:
    """A named integer within ±(2^53-1). Thread-safe.

    Every method may raise StoreUnavailable (not applied) or OutcomeUnknown, within the store's
    deadline. Methods that write may also raise BoundExceeded or InvalidArgument; nothing is written
    then.
    """

    def __init__(self, rules: CounterRules, *, store: str) -> None:
        self.name = rules.name
        self.store = store
        self._rules = rules
        self._counter_store = counter_store(store)
        self._counter = self._counter_store.cell(rules)

    @property
    def rules(self) -> CounterRules:
        """The name, initial value, bounds and shards that the counter was declared with."""
        return self._rules

    def get(self) -> int:
        """Return the current value."""
        return self._counter.read().value

    def read(self) -> CounterReading:
        """Return the value and the version, which is the number of writes so far."""
        self._require_unsharded("read()")
        return self._counter.read()

    def add(self, amount: int = 1, *, op_id: Name | None = None) -> int:
        """Add `amount`, which may be negative, and return the new value.

        `op_id` makes the call idempotent.
        """
        number = validate_integer(amount, what="amount", name=self.name)
        # This is the hot path, so it builds the change itself instead of calling `_change`.
        if op_id is None:
            change = CounterChange(CounterOperation.ADD, secrets.token_hex(8), number)
        else:
            change = CounterChange(
                CounterOperation.ADD, validate_op_id(op_id, name=self.name), number, op_id=True
            )
        result = self._counter.change(change)
        if result.status is not ChangeStatus.DONE or op_id is not None:
            self._raise_if_rejected(change, result)
        return result.value

    def add_many(
        self, amounts: Iterable[int | tuple[int, Name]]
    ) -> list[int | BoundExceeded | CoordinationError]:
        """Add up to 1,000 amounts in one round trip. Each is an int or an `(amount, op_id)` pair.

        Each amount is applied independently. The result has the new value after each one, or the
        exception in place of an amount that was rejected.
        """
        items = list_of(amounts, what="amounts", count_max=BATCH_MAX)
        changes = [self._addition(each) for each in items]
        results = self._counter.change_many(changes) if changes else []
        return [
            self._value_or_error(change, result)
            for change, result in zip(changes, results, strict=True)
        ]

    def compare_and_set(self, expected: int, new: int, *, op_id: Name | None = None) -> bool:
        """Set the value to `new` if it equals `expected`. Return whether it was written."""
        self._require_unsharded("compare_and_set()")
        validate_integer(expected, what="expected", name=self.name)
        return (
            self._change(CounterOperation.COMPARE_AND_SET, new, op_id, expected).status
            is ChangeStatus.DONE
        )

    def set(self, value: int, *, op_id: Name | None = None) -> int:
        """Set the value and return it."""
        return self._change(CounterOperation.SET, value, op_id).value

    def reset(self, *, op_id: Name | None = None) -> int:
        """Set the counter to its initial value and return that value."""
        return self._change(CounterOperation.RESET, self._rules.initial, op_id).value

    def delete(self, *, op_id: Name | None = None) -> bool:
        """Delete the counter with its saved bounds, and return whether it existed.

        It then reads as its initial value, and the next write creates it again. Raises
        ConflictError while a prepared transaction may add to it.
        """
        result = self._change(CounterOperation.DELETE, self._rules.initial, op_id)
        return result.status is ChangeStatus.DONE

    def adjust(self, amount: int, *, actor: str, reason: str, op_id: Name | None = None) -> int:
        """Add `amount` as a manual correction, and return the new value.

        The counter's history records `actor` and `reason`. Raises InvalidArgument if either is
        missing.
        """
        before = {"store": self.store, "amount": amount, "op_id": op_id}
        with manual_change(
            Action.ADJUST_COUNTER, self.name, before, actor=actor, reason=reason
        ) as record:
            manual = _actor_and_reason(actor, reason)
            validate_integer(amount, what="amount", name=self.name)
            value = self._change(CounterOperation.ADD, amount, op_id, manual=manual).value
            record.before["value"], record.after = value - amount, {"value": value}
            record.counts = ActionCounts(changed=int(amount != 0))
            return value

    def reset_from(
        self, expected: int | None, *, actor: str, reason: str, op_id: Name | None = None
    ) -> bool:
        """Reset the counter as a manual correction, if its value is `expected`. Return whether it
        was.

        `expected=None` matches any value, and is required with shards. `actor` and `reason` are as
        for `adjust`.
        """
        before = {"store": self.store, "value": expected, "op_id": op_id}
        with manual_change(
            Action.RESET_COUNTER, self.name, before, actor=actor, reason=reason
        ) as record:
            manual = _actor_and_reason(actor, reason)
            if expected is not None:
                self._require_unsharded("reset_from()")
                validate_integer(expected, what="expected", name=self.name)
            result = self._change(
                CounterOperation.RESET, self._rules.initial, op_id, expected, manual=manual
            )
            was_reset = result.status is ChangeStatus.DONE
            record.after = {"value": result.value, "changed": was_reset}
            record.counts = ONE_CHANGE if was_reset else ONE_SKIPPED
            return was_reset

    def delete_if(
        self, expected: int | None, *, actor: str, reason: str, op_id: Name | None = None
    ) -> bool:
        """Delete the counter as an operator's action. Otherwise like `reset_from`.

        Raises ConflictError like `delete`.
        """
        before = {"store": self.store, "value": expected, "op_id": op_id}
        with manual_change(
            Action.DELETE_COUNTER, self.name, before, actor=actor, reason=reason
        ) as record:
            manual = _actor_and_reason(actor, reason)
            if expected is not None:
                validate_integer(expected, what="expected", name=self.name)
            result = self._change(
                CounterOperation.DELETE, self._rules.initial, op_id, expected, manual=manual
            )
            was_deleted = result.status is ChangeStatus.DONE
            record.after = {"changed": was_deleted}
            record.counts = ONE_CHANGE if was_deleted else ONE_SKIPPED
            return was_deleted

    def history(self, limit: int = 100) -> Sequence[CounterHistoryEntry]:
        """Return the counter's latest changes that the store still has, newest first."""
        if type(limit) is not int or not 1 <= limit <= HISTORY_MAX:
            raise InvalidArgument(
                f"limit must be from 1 to {HISTORY_MAX}, not {describe_value(limit)}.",
                name=self.name,
            )
        return self._counter.history(limit)

    # Async versions. A call that has started is finished before a cancellation propagates.

    async def aget(self) -> int:
        """Async version of `get`."""
        return await in_thread(self.get, store=self._counter_store)

    async def aread(self) -> CounterReading:
        """Async version of `read`."""
        return await in_thread(self.read, store=self._counter_store)

    async def aadd(self, amount: int = 1, *, op_id: Name | None = None) -> int:
        """Async version of `add`."""
        return await in_thread(partial(self.add, amount, op_id=op_id), store=self._counter_store)

    async def aadd_many(
        self, amounts: Iterable[int | tuple[int, Name]]
    ) -> list[int | BoundExceeded | CoordinationError]:
        """Async version of `add_many`."""
        items = list_of(amounts, what="amounts", count_max=BATCH_MAX)
        return await in_thread(partial(self.add_many, items), store=self._counter_store)

    async def acompare_and_set(self, expected: int, new: int, *, op_id: Name | None = None) -> bool:
        """Async version of `compare_and_set`."""
        call = partial(self.compare_and_set, expected, new, op_id=op_id)
        return await in_thread(call, store=self._counter_store)

    async def aset(self, value: int, *, op_id: Name | None = None) -> int:
        """Async version of `set`."""
        return await in_thread(partial(self.set, value, op_id=op_id), store=self._counter_store)

    async def areset(self, *, op_id: Name | None = None) -> int:
        """Async version of `reset`."""
        return await in_thread(partial(self.reset, op_id=op_id), store=self._counter_store)

    async def adelete(self, *, op_id: Name | None = None) -> bool:
        """Async version of `delete`."""
        return await in_thread(partial(self.delete, op_id=op_id), store=self._counter_store)

    def __repr__(self) -> str:
        return f"<Counter {self.name} at {self.store}>"

    def _addition(self, each: object) -> CounterChange:
        amount, op_id = each if isinstance(each, tuple) and len(each) == 2 else (each, None)
        number = validate_integer(amount, what="amount", name=self.name)
        if op_id is None:
            return CounterChange(CounterOperation.ADD, secrets.token_hex(8), number)
        return CounterChange(
            CounterOperation.ADD, validate_op_id(op_id, name=self.name), number, op_id=True
        )

    def _change(
        self,
        operation: CounterOperation,
        number: int,
        op_id: Name | None,
        expected: int | None = None,
        *,
        manual: tuple[str, str] = ("", ""),
    ) -> ChangeResult:
        validate_integer(number, what="the new value", name=self.name)
        has_op_id = op_id is not None
        call_id = validate_op_id(op_id, name=self.name) if has_op_id else secrets.token_hex(8)
        actor, reason = manual
        change = CounterChange(
            operation,
            call_id,
            number,
            expected,
            op_id=has_op_id,
            actor=actor,
            reason=reason.strip(),
        )
        result = self._counter.change(change)
        if has_op_id or result.status is not ChangeStatus.DONE:
            self._raise_if_rejected(change, result)
        return result

    def _value_or_error(
        self, change: CounterChange, result: ChangeResult | CoordinationError
    ) -> int | CoordinationError:
        if isinstance(result, CoordinationError):
            return result
        try:
            self._raise_if_rejected(change, result)
        except CoordinationError as error:
            return error
        return result.value

    def _raise_if_rejected(self, change: CounterChange, result: ChangeResult) -> None:
        if result.signature != change.signature:
            raise InvalidArgument(
                f"op_id {short_repr(change.id)} was already used for a different change to "
                f"counter {self.name!r} ({result.signature}, not {change.signature}). "
                "Nothing was written. "
                "Use a new op_id for each change.",
                name=self.name,
                store=self.store,
            )
        if result.status is ChangeStatus.HELD:
            raise ConflictError(
                f"Counter {self.name!r} cannot be deleted while a prepared transaction may add to "
                "it. Nothing was written. Try again when that transaction has ended.",
                name=self.name,
                store=self.store,
            )
        if result.status is ChangeStatus.EXCEEDED:
            raise bound_exceeded_error(
                self.name,
                change.number,
                value=result.value,
                bounds=result.bounds,
                store=self.store,
                operation=change.operation,
            )

    def _require_unsharded(self, what: str) -> None:
        if self._rules.shards > 1:
            raise NotSupportedByStore(
                f"{what} is not supported for counter {self.name!r}: it has {self._rules.shards} "
                "shards, so there is no single value to compare atomically. Use get(), or "
                "declare it without shards.",
                name=self.name,
                store=self.store,
            )


def _actor_and_reason(actor: str, reason: str) -> tuple[str, str]:
    return bounded_text(actor, what="actor"), bounded_text(reason, what="reason")


class CounterFunction:
    """The type of the public `counter` object.

    `counter(name)` returns a counter, `counter.window()` a counter over a time window, and
    `counter.rate_limit()` a rate limiter.
    """

    def __call__(
        self,
        name: Name,
        *,
        initial: int = 0,
        minimum: int | SAVED | None = SAVED,
        maximum: int | SAVED | None = SAVED,
        shards: int = 1,
        using: str | None = None,
    ) -> Counter:
        r"""Return the counter called `name`. Does no I/O.

        Args:
            name: a str, int, UUID or path. Its text is 1 to 200 bytes, without ``{}*\``.
            initial: the value before the first write.
            minimum: a change that would go below it raises BoundExceeded. A write saves it with
                the counter, and calls that pass none obey the saved one. None ignores the saved
                one, and -(2^53-1) removes it.
            maximum: like `minimum`, for a change that would go above it. 2^53-1 removes it.
            shards: the number of rows to spread the counter over in PostgreSQL, so that concurrent
                additions do not wait for each other. A sharded counter supports no bounds,
                `compare_and_set` or `read`.
            using: the store's alias. The default comes from the ROUTES setting.

        Raises InvalidName, InvalidArgument or NotSupportedByStore.
        """
        name = names.validate_name_keeping_type(name, what="counter name")
        store = registry.route("counter", name, using=using)
        rules = validate_rules(
            name, initial=initial, minimum=minimum, maximum=maximum, shards=shards, store=store
        )
        return Counter(rules, store=store)

    def window(
        self, name: Name, *, per: Seconds, sliding: bool = False, using: str | None = None
    ) -> Window:
        """Return a counter of the amounts added within `per` seconds. Redis only.

        A fixed window restarts at each multiple of `per` on the store's clock. A `sliding` window
        advances in steps of one sixtieth of `per`. `name` may be any text.
        """
        name, store = self._route_window(name, using)
        return make_window(name, per=per, sliding=sliding, store=store)

    def rate_limit(
        self,
        name: Name,
        *,
        limit: int,
        per: Seconds,
        sliding: bool = False,
        using: str | None = None,
    ) -> RateLimit:
        """Return a rate limiter that allows `limit` hits every `per` seconds. Redis only.

        `name` and `sliding` are as for `window`. A sliding limit holds in any interval of `per`
        seconds. `limit=0` rejects every hit.
        """
        name, store = self._route_window(name, using)
        return make_rate_limit(name, limit=limit, per=per, sliding=sliding, store=store)

    def _route_window(self, name: object, using: str | None) -> tuple[str, str]:
        """Return the text of a window's name, which may be any text, and the alias of its store."""
        text = name if isinstance(name, str) else names.name_text(name)
        if text is None:
            raise InvalidName(
                "The name of a window or rate limit must be a str, an int, a UUID or a path, not "
                f"{type(name).__name__}: {describe_value(name)}."
            )
        return text, registry.route("counter", text, using=using)


counter = CounterFunction()
