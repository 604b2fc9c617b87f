"""The extension point through which queues and counters take part in transactions.

An *effect* is a call of `tx.publish()` or `tx.add()`. The transactions package does not import the
queue and counter packages. Instead, each of them registers an `EffectProvider` here.
`coordination.participants` imports those providers on first use.
"""

from collections.abc import Callable, Iterable, Mapping
from functools import cache
from importlib import import_module
from typing import Any, Protocol

from django.apps import apps

from coordination.runtime import upcalls
from coordination.transactions.participants import branch_plan
from coordination.transactions.participants.branch_plan import Enlistment

COUNTER, QUEUE = "counter", "queue"

EffectKey = tuple[str, str, str]
"""Identifies a queue or counter that a transaction changes.

The parts are the built-in participant's name, the queue's or counter's name, and the store alias.
"""


class QueueLike(Protocol):
    """The type of the object that `coordination.queue()` returns."""

    @property
    def publish(self) -> Callable[..., Any]: ...


class CounterLike(Protocol):
    """The type of the object that `coordination.counter()` returns."""

    @property
    def add(self) -> Callable[..., Any]: ...


class StagedEffects:
    """The `tx.publish()` and `tx.add()` calls of one transaction, validated but not sent yet.

    Each queue and each counter gets a single branch, because two branches that lock the same row
    would wait for each other. The branches run after the participants and are sorted by name, so
    that all transactions lock counters late and in the same order.
    """

    def __init__(self, gid: str, *, check: Callable[[Enlistment, int], None]) -> None:
        """Create an empty collection of queue and counter branches for the transaction `gid`.

        `check(branch, added)` may reject a branch by raising. `added` is 1 for a new branch, and 0
        if the branch replaces an earlier one for the same queue or counter.
        """
        self.gid = gid
        self._check = check
        self._args: dict[EffectKey, Mapping[str, Any]] = {}
        self._branches: dict[EffectKey, Enlistment] = {}

    def __len__(self) -> int:
        return len(self._branches)

    @property
    def branches(self) -> list[Enlistment]:
        """Return one branch for each counter and queue, sorted by name."""
        return [self._branches[key] for key in sorted(self._branches)]

    def copy(self) -> StagedEffects:
        """Return a copy that later calls do not change."""
        copied = StagedEffects(self.gid, check=self._check)
        copied._args = dict(self._args)
        copied._branches = dict(self._branches)
        return copied

    def take(self, matches: Callable[[Enlistment], bool]) -> list[Enlistment]:
        """Remove and return the matching branches, sorted by name."""
        keys = [key for key in sorted(self._branches) if matches(self._branches[key])]
        return [self._branches.pop(key) for key in keys]

    def get(self, key: EffectKey) -> Mapping[str, Any] | None:
        """Return the arguments of the transaction's branch for the queue or counter `key`.

        Return None if the transaction has not used that queue or counter yet.
        """
        return self._args.get(key)

    def put(self, key: EffectKey, args: Mapping[str, Any]) -> None:
        """Set the arguments of the transaction's single branch for the queue or counter `key`.

        The arguments are validated, and replace any that an earlier `tx.publish()` or `tx.add()`
        staged for the same key. Nothing is sent yet.
        """
        enlistment = branch_plan.make_enlistment(key[0], args)
        self._check(enlistment, 0 if key in self._branches else 1)
        self._branches[key], self._args[key] = enlistment, args


class EffectProvider(Protocol):
    """The interface that queues and counters implement to take part in transactions."""

    client_module: str
    """The module that `stage` needs. Registering the provider does not import it."""

    def stage(
        self, effects: StagedEffects, target: Any, value: Any, options: Mapping[str, Any], /
    ) -> Any:
        """Add one `tx.publish()` or `tx.add()` call to `effects`, the transaction's unsent changes.

        `target` is the queue or counter, or its name. `value` is the message or the amount.
        """

    def list_holds(self, store: str, /) -> Iterable[tuple[str, str, int]]:
        """List the counter or queue capacity that transaction branches have reserved in a store.

        Each item is (counter or queue name, branch id, amount). Raises CoordinationError.
        """

    def release_hold(self, store: str, name: str, branch: str, /) -> bool:
        """Permanently release the capacity that a branch reserved on the counter or queue `name`.

        Return False if the branch's change was already applied.
        """


_providers: dict[str, EffectProvider] = {}


def register_provider(kind: str, provider: EffectProvider) -> None:
    """Register the object through which counters or queues take part in transactions.

    `kind` is COUNTER or QUEUE.
    """
    _providers[kind] = provider


def load_clients() -> None:
    """Import the providers' client modules, before the first transaction's deadline starts.

    They import models, so this does nothing before Django has loaded those.
    """
    if apps.models_ready:
        _load_clients_once()


@cache
def _load_clients_once() -> None:
    upcalls.load_builtin_participants()
    for provider in _providers.values():
        import_module(provider.client_module)


def provider_of(kind: str) -> EffectProvider:
    """Return the object that implements `tx.add()` (for COUNTER) or `tx.publish()` (for QUEUE)."""
    upcalls.load_builtin_participants()
    return _providers[kind]
