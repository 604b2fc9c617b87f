"""What a participant's body is handed: who it works for, how long, and how it answers."""

import asyncio
from collections.abc import Callable, Mapping
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, NoReturn

from celery import Signature, Task

from coordination import clock, signatures
from coordination.exceptions import InvalidArgument
from coordination.kernel.callables import require_done
from coordination.transactions import tenancy

if TYPE_CHECKING:
    from coordination.transactions.plan import Enlisted


class VotedNo(Exception):
    """Ends a body whose participant refuses. Raised by `Context.vote_no` alone."""


@dataclass(slots=True, kw_only=True)
class Context:
    """What the body of a participant is told, and how it answers."""

    gid: str
    """The transaction."""
    branch: str
    """This branch's own id: stable over every attempt, so it serves as an idempotency key."""
    remaining_ms: int | None = None
    refusal: str | None = None
    after_decision: bool = False
    """Whether it is a step behind the pivot, whose body runs after the commit is decided."""
    signatures: list[dict[str, Any]] = field(default_factory=list)
    enlisted: "list[Enlisted]" = field(default_factory=list)
    """What transactions begun in the body have enlisted: branches of this transaction."""
    joined: tuple[int, ...] | None = None
    """Of these, once they are durable, those to be run in this process, by seq."""
    started: float = field(default_factory=clock.monotonic)

    @property
    def remaining(self) -> float | None:
        """Seconds until the transaction's deadline; None once it is decided."""
        if self.remaining_ms is None:
            return None
        return max(0.0, self.remaining_ms / 1000 - (clock.monotonic() - self.started))

    def call(self, body: Callable[..., Any], args: Mapping[str, Any]) -> None:
        """Run a participant's code, which can be told from all other code meanwhile."""
        token = _current.set(self)
        try:
            require_done(tenancy.call(body, self, args), what="its code")
        except asyncio.CancelledError as error:
            # Of a loop that it has run. Nothing else is to stop for that, a worker least of all.
            raise RuntimeError("what it ran in asyncio was cancelled") from error
        finally:
            _current.reset(token)

    def vote_no(self, reason: str) -> NoReturn:
        """Refuse: the work of this branch is undone and the transaction aborts with `reason`."""
        self.refusal = str(reason)
        raise VotedNo(self.refusal)

    def after_commit(self, signature: "Signature[Any] | Task[..., Any]") -> None:
        """Send a Celery signature once this branch is committed, at least once.

        It is stored with the branch's work, since another process may finish the branch; hence a
        signature and not a function.

        Raises InvalidArgument for anything else, for arguments that its task does not take, and
        outside prepare or reserve.
        """
        if self.remaining_ms is None and not self.after_decision:
            raise InvalidArgument("after_commit belongs into prepare or reserve, not into the end.")
        if isinstance(signature, Task):
            signature = signature.si()
        if not isinstance(signature, Signature):
            raise InvalidArgument(
                f"after_commit takes a Celery signature or task, not {type(signature).__name__}: "
                "the branch may be committed by another process, where a function does not exist."
            )
        self.signatures.append(signatures.stored(signature, what="the after_commit signature"))


_current: ContextVar[Context | None] = ContextVar("concord_participant", default=None)


def current() -> Context | None:
    """The context of the participant whose code runs here; None outside of any."""
    return _current.get()
