"""Orders the asyncio tasks that want a lock which their common transaction keeps."""

import asyncio
import math
from collections.abc import Awaitable, Callable
from contextlib import nullcontext
from dataclasses import dataclass, field
from typing import Any
from weakref import WeakKeyDictionary

from coordination.connections.django_db import guard_scopes
from coordination.locks.client import caller_context
from coordination.locks.client.grant import Grant
from coordination.locks.core.types import LockMode, Resource
from coordination.locks.stores.protocol import LockStore
from coordination.runtime import clock, timeouts

PAUSE_MIN_S = 0.002
PAUSE_MAX_S = 0.05
"""How long a task waits before it looks again for a grant that another task is using."""


@dataclass(slots=True)
class Turns:
    """Lets the asyncio tasks of one transaction take turns with the grants that it keeps.

    A task that waited in the store would wait for the commit, which waits for that task.
    """

    next: asyncio.Lock = field(default_factory=asyncio.Lock)
    users: WeakKeyDictionary[Grant, str] = field(default_factory=WeakKeyDictionary)
    """The task that has acquired each grant last."""

    @staticmethod
    def of(store: LockStore, resource: Resource) -> Turns:
        """Return the turns of the transaction around this coroutine."""
        transaction = guard_scopes.enclosing_transaction()
        shared: dict[Any, Turns] = {} if transaction is None else transaction.shared
        return shared.setdefault((asyncio.get_running_loop(), store, resource), Turns())

    async def acquire(
        self,
        reuse: Callable[[float | None], Awaitable[Grant | None]],
        request: Callable[[float | None], Awaitable[Grant | None]],
        *,
        wait_s: float | None,
    ) -> Grant | None:
        """Return a grant from `reuse` or else from `request`, which get the seconds to wait."""
        until = math.inf if wait_s is None else clock.monotonic() + wait_s
        try:
            async with nullcontext() if wait_s is None else timeouts.timeout(wait_s):
                await self.next.acquire()
        except TimeoutError:
            return self._note(await reuse(0) or await request(0))
        try:
            return self._note(await self._acquire_first(reuse, request, until))
        finally:
            self.next.release()

    async def _acquire_first(
        self,
        reuse: Callable[[float | None], Awaitable[Grant | None]],
        request: Callable[[float | None], Awaitable[Grant | None]],
        until: float,
    ) -> Grant | None:
        pause_s = PAUSE_MIN_S
        while True:
            left_s = None if until == math.inf else max(0.0, until - clock.monotonic())
            if grant := await reuse(left_s):
                return grant
            modes = self._modes_of_other_tasks()
            if not modes:
                return await request(left_s)
            if LockMode.EXCLUSIVE not in modes and (grant := await request(0)):
                return grant
            if left_s == 0:
                return None
            await timeouts.sleep(min(pause_s, left_s or pause_s))
            pause_s = min(2 * pause_s, PAUSE_MAX_S)

    def _modes_of_other_tasks(self) -> set[LockMode]:
        own = caller_context.current()
        others = [grant for grant, user in self.users.items() if user != own]
        return {each.request.mode for each in others if each.is_in_store}

    def _note(self, grant: Grant | None) -> Grant | None:
        if grant is not None:
            self.users[grant.stored] = caller_context.current()
        return grant
