"""`optimistic`: update a named value without a lock, and retry if another writer was first."""

import time
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

from asgiref.sync import async_to_sync, iscoroutinefunction

from coordination import registry
from coordination.connections.thread_pools import require_no_event_loop, run_in_orm_thread
from coordination.exceptions import InvalidArgument
from coordination.kernel import names
from coordination.kernel.callables import require_eager_result, require_sync_function
from coordination.kernel.reprs import short_repr
from coordination.runtime.retry import pause_ms
from coordination.versions.client.attempt import Attempt, Stage
from coordination.versions.stores.backends import version_store

RETRIES_MAX = 10_000
BASE_MS, CAP_MS = 4, 500
"""The initial and the maximum backoff, in milliseconds, before retrying after a write conflict."""


class Attempts:
    """The iterable that `optimistic()` returns. It yields attempts until one succeeds.

    If the last allowed attempt conflicts, ConflictError is raised.
    """

    def __init__(self, name: str, *, retries: int, store: str) -> None:
        self.name = name
        self.store = store
        self._retries = retries
        self._versions = version_store(store)

    def __iter__(self) -> Iterator[Attempt]:
        require_no_event_loop("optimistic()", "optimistic.arun()")
        for number in range(1, self._retries + 2):
            if number > 1:
                time.sleep(_pause_s(number - 1))
            last = number > self._retries
            attempt = Attempt(self._versions, self.name, number=number, last=last)
            try:
                yield attempt
                if attempt.stage is Stage.NEW:
                    raise InvalidArgument(
                        f"The loop over optimistic({self.name!r}) did not use its loop variable "
                        "as a context manager. Put `with attempt as a:` in the loop's body.",
                        name=self.name,
                    )
            finally:
                attempt.expire()
            if attempt.stage is not Stage.CONFLICTED:
                return

    def __repr__(self) -> str:
        return f"<Attempts on {self.name} at {self.store}>"


class OptimisticFunction:
    """The type of the `optimistic` object, which retries an update after a write conflict.

    Use `for attempt in optimistic(name)`, or pass a function to `optimistic.run` or
    `optimistic.arun`.
    """

    def __call__(self, name: names.Name, *, retries: int = 3, using: str | None = None) -> Attempts:
        r"""Return an iterable of attempts to update the stored value called `name`.

        No I/O happens until the caller enters an attempt with `with attempt`.

        Args:
            name: a str, int, UUID or path. Its text is 1 to 200 bytes, without ``{}*\``.
            retries: how many times to retry after a conflict, before ConflictError is raised.
            using: the alias of a Redis or database store. The default comes from the ROUTES
                setting.

        Raises InvalidName, InvalidArgument or NotSupportedByStore.
        """
        name = names.validate_name(name, what="optimistic name")
        if isinstance(retries, bool) or not isinstance(retries, int):
            raise InvalidArgument(
                f"retries must be an integer, not {short_repr(retries)}.", name=name
            )
        if not 0 <= retries <= RETRIES_MAX:
            raise InvalidArgument(
                f"retries must be from 0 to {RETRIES_MAX}, not {short_repr(retries)}.", name=name
            )
        store = registry.route("optimistic", name, using=using)
        return Attempts(name, retries=retries, store=store)

    def run[T](
        self,
        fn: Callable[[Attempt], T],
        name: names.Name,
        *,
        retries: int = 3,
        using: str | None = None,
    ) -> T:
        """Call `fn(attempt)` to update the stored value called `name`, retrying on a conflict.

        Return the result of the call that succeeds. Raises the same errors as a loop over
        `optimistic()`, and whatever `fn` raises.
        """
        if not callable(fn):
            raise InvalidArgument(
                f"optimistic.run takes a function first, not {short_repr(fn)}. "
                "Call it as optimistic.run(fn, name)."
            )
        if iscoroutinefunction(fn):
            raise InvalidArgument(
                f"{short_repr(fn)} is an async function. Use optimistic.arun() instead of run()."
            )
        require_sync_function(fn, what="fn")
        results: list[T] = []
        for attempt in self(name, retries=retries, using=using):
            with attempt:
                results.append(require_eager_result(fn(attempt), what="fn"))
        return results[-1]

    async def arun(
        self,
        fn: Callable[[Attempt], Any],
        name: names.Name,
        *,
        retries: int = 3,
        using: str | None = None,
    ) -> Any:
        """Async version of `run`. `fn` may be a coroutine function.

        Async ORM calls in `fn` are part of the attempt. The attempt blocks the thread that runs
        those calls until `fn` returns, so `fn` should not await anything slow.
        """

        def body(attempt: Attempt) -> Any:
            return async_to_sync(fn)(attempt)

        call = body if iscoroutinefunction(fn) else fn
        return await run_in_orm_thread(partial(self.run, call, name, retries=retries, using=using))


optimistic = OptimisticFunction()


def _pause_s(failed: int) -> float:
    return pause_ms(failed, base_ms=BASE_MS, cap_ms=CAP_MS) / 1000
