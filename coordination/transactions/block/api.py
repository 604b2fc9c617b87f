"""`distributed_atomic()`: Django's `atomic()` across several databases."""

import inspect
import sys
from collections.abc import Callable, Sequence
from contextlib import nullcontext
from dataclasses import dataclass, replace
from functools import wraps
from types import TracebackType
from typing import Never

from django.db import connections

from coordination.connections.django_db import stray_writes
from coordination.exceptions import InvalidArgument
from coordination.kernel import durations, names
from coordination.kernel.durations import Seconds
from coordination.kernel.names import Name
from coordination.kernel.reprs import short_repr
from coordination.kernel.suggestions import unknown_message
from coordination.transactions.block import declarations, labels, open_block
from coordination.transactions.block.handle import AtomicTransaction
from coordination.transactions.block.open_block import OpenBlock
from coordination.transactions.deciding import waiting_statements

OPTIONS = ("name", "deadline", "savepoint", "durable")
EXAMPLE = 'distributed_atomic("default", "bank")'


@dataclass(frozen=True, slots=True, kw_only=True)
class DistributedAtomic:
    """The context manager and decorator that `distributed_atomic` returns.

    Its state is on the thread's connections, so it is reusable and thread-safe.
    """

    aliases: tuple[str, ...]
    name: str | None
    deadline_ms: int | None
    savepoint: bool
    durable: bool

    def __call__[**P, T](self, function: Callable[P, T]) -> Callable[P, T]:
        """Run `function` in the block. On a view, this replaces ATOMIC_REQUESTS."""
        name = getattr(function, "__qualname__", type(function).__qualname__)
        lazy_kinds = (
            inspect.iscoroutinefunction,
            inspect.isgeneratorfunction,
            inspect.isasyncgenfunction,
        )
        if any(is_kind(function) for is_kind in lazy_kinds):
            raise InvalidArgument(
                f"distributed_atomic() cannot decorate {name}, because the code of an async "
                "function or a generator would run after the block. Move the database work into "
                "a plain function, and call it through sync_to_async() from async code."
            )
        block = replace(self, name=self.name or labels.shorten(name))
        declarations.add(function, self.aliases)
        waiting_statements.watch(self.aliases)

        @wraps(function)
        def in_block(*args: P.args, **kwargs: P.kwargs) -> T:
            with block:
                return function(*args, **kwargs)

        exempt = {*getattr(function, "_non_atomic_requests", ()), *self.aliases}
        in_block._non_atomic_requests = exempt  # type: ignore[attr-defined]
        return in_block

    def __enter__(self) -> AtomicTransaction:
        for alias in self.aliases:
            if alias not in connections.settings:
                raise InvalidArgument(unknown_message("database", alias, connections), store=alias)
        block = open_block.enclosing(self.aliases)
        if not self.durable:  # its participants and messages would bypass the checks of writes
            using = self.aliases[0] if block is None else next(iter(block.databases))
            what = "The commit of a distributed_atomic() without durable=True"
            stray_writes.require_joined(using, what)
        if block is None:
            name = self.name or labels.of_caller(sys._getframe(1))
            block = OpenBlock(name=name, deadline_ms=self.deadline_ms)
        elif self.durable:
            raise block.nested_durable_error()
        handle = block.handle
        waiting_statements.watch(self.aliases)
        block.enter(self.aliases, savepoint=self.savepoint)
        if self.durable:
            stray_writes.begin_durable(connections[self.aliases[0]])
        return handle

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        connection = connections[self.aliases[0]]
        block = open_block.of(connection)
        if block is None:  # a child that was forked inside the block has new connections
            return
        with stray_writes.ending_durable(connection) if self.durable else nullcontext():
            block.exit(connection.alias, error)


def distributed_atomic(
    *using: str,
    name: Name | None = None,
    deadline: Seconds | None = None,
    savepoint: bool = True,
    durable: bool = False,
    **unknown: Never,
) -> DistributedAtomic:
    """Commit the writes of the enclosed code in all of the databases `using`, or in none.

    Args:
        using: the database aliases.
        name: the label on the dashboard. The default is the name of the calling function.
        deadline: seconds until the transaction aborts. By default it has no time limit. A nested
            call has the name and deadline of the outermost one.
        savepoint: as for `atomic()`.
        durable: as for `atomic()`.

    Leaving the `with` statement raises Django's own error if a database rejects the commit, and
    TransactionAborted after the deadline or a participant's no vote. After OutcomeUnknown, the work
    still commits or rolls back as a whole.

    A write to another database raises TransactionManagementError, unless it has its own
    `atomic(durable=True)`.
    """
    for option in unknown:
        if option == "using":
            raise InvalidArgument(f"Pass the database aliases without using=, as in {EXAMPLE}.")
        raise InvalidArgument(unknown_message("option", option, OPTIONS))
    return DistributedAtomic(
        aliases=_validate_aliases(using),
        name=None if name is None else names.validate_name(name, what="transaction name"),
        deadline_ms=None if deadline is None else durations.to_ms(deadline, what="deadline"),
        savepoint=savepoint,
        durable=durable,
    )


def _validate_aliases(aliases: Sequence[object]) -> tuple[str, ...]:
    texts = [alias for alias in aliases if isinstance(alias, str)]
    if not aliases or len(texts) < len(aliases):
        raise InvalidArgument(
            "distributed_atomic() takes one or more database aliases as separate arguments, as in "
            f"{EXAMPLE}, but got {', '.join(map(short_repr, aliases)) or 'none'}."
        )
    return tuple(dict.fromkeys(texts))
