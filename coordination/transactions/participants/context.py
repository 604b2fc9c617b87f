"""The `Context` object that every step of a participant receives as `ctx`."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable, Mapping
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, NoReturn

from coordination.exceptions import InvalidArgument
from coordination.kernel import typed_values
from coordination.kernel.callables import require_eager_result
from coordination.kernel.json_values import json_copy
from coordination.runtime import clock, hand_overs
from coordination.security import encryption
from coordination.security.hidden_values import secrets_in
from coordination.security.quoted_secrets import attach
from coordination.security.tracebacks import VOTE_REASON_CHARS_MAX, stored_text
from coordination.transactions.core import results
from coordination.transactions.core.results import Returned
from coordination.transactions.participants import tenancy
from coordination.transactions.stores.encrypted_values import after_commit_context

if TYPE_CHECKING:
    from celery import Signature, Task

    from coordination.transactions.participants.branch_plan import Enlistment


class VotedNo(Exception):
    """Raised by `Context.vote_no` to stop the participant's code."""


@dataclass(slots=True, kw_only=True)
class Context:
    """Gives a participant's code its transaction id and deadline, and lets it vote no."""

    gid: str
    """The global id of the transaction."""
    branch: str
    """The id of this branch. It is the same in every attempt, so use it as an idempotency key."""
    remaining_ms: int | None = None
    refusal: str | None = None
    after_decision: bool = False
    """Whether this is a saga step that follows the pivot (the step whose commit decides the saga).

    Such a step runs only after the saga has committed.
    """
    signatures: list[dict[str, Any]] = field(default_factory=list)
    enlisted: list[Enlistment] = field(default_factory=list)
    """The branches that the participant's code has added by opening nested transactions."""
    joined: tuple[int, ...] | None = None
    """The numbers of the branches that this participant added by opening nested transactions.

    Only branches that run in this process are listed. None until the added branches are saved in
    the coordinator's database.
    """
    started: float = field(default_factory=clock.monotonic)
    _has_voted_no: bool = field(default=False, repr=False)
    """Whether `refusal` is the participant's own, and not Concord's."""
    _args: Mapping[str, Any] = field(default_factory=dict, repr=False)
    _returned: Returned = field(default_factory=dict, repr=False)
    _read_result: Callable[[], Returned] | None = field(default=None, repr=False)

    @property
    def result(self) -> Any:
        """Return what `reserve` or `action` returned, in `confirm`, `cancel` and `compensate`.

        It is None in other steps, and if an external step is undone without having committed.
        Raises ResultUnavailable if the value could not be stored.
        """
        if self._read_result is not None:
            self._returned = self._read_result()
            self._read_result = None
        return results.decode(self._returned, step="this step")

    @property
    def remaining(self) -> float | None:
        """Return the seconds until the transaction's deadline, or None after the decision."""
        if self.remaining_ms is None:
            return None
        return max(0.0, self.remaining_ms / 1000 - (clock.monotonic() - self.started))

    def call(self, body: Callable[..., Any], args: Mapping[str, Any]) -> Any:
        """Run a participant's code (`body`). While it runs, `current()` returns this context."""
        hand_overs.mark()
        token = _current.set(self)
        self._args = args
        try:
            # The code may change its copy. `args` must still mask its errors and serve later steps.
            own = typed_values.unwrap(json_copy(args))
            return require_eager_result(tenancy.call(body, self, own), what="its code")
        except asyncio.CancelledError as error:
            # This comes from an event loop that the body ran. It must not stop the worker.
            raise RuntimeError("an asyncio task that the participant ran was cancelled") from error
        except BaseException as error:
            attach(error, lambda: secrets_in(typed_values.unwrap(args)))
            raise
        finally:
            _current.reset(token)

    def vote_no(self, reason: str) -> NoReturn:
        """Vote no: roll back this branch and abort the transaction with `reason`."""
        self._has_voted_no = True
        self._reject(reason)

    def _reject(self, reason: str) -> NoReturn:
        """Fail the attempt because its code has broken one of Concord's rules."""
        secrets = secrets_in(typed_values.unwrap(self._args))
        self.refusal = stored_text(str(reason), secrets, VOTE_REASON_CHARS_MAX)
        raise VotedNo(self.refusal)

    def after_commit(self, signature: Signature[Any] | Task[..., Any]) -> None:
        """Send a Celery signature at least once after this branch has committed.

        A plain function is not accepted, because another process may finish the branch.

        Raises InvalidArgument for that, for arguments that the task does not accept, and in
        confirm, cancel or compensate.
        """
        from coordination.base.celery_api import signatures
        from coordination.connections.celery.names import Signature, Task

        if self.remaining_ms is None and not self.after_decision:
            raise InvalidArgument(
                "after_commit() cannot be called from confirm, cancel or compensate: call it "
                "from the participant's function, or from reserve or action."
            )
        if isinstance(signature, Task):
            signature = signature.si()
        if not isinstance(signature, Signature):
            raise InvalidArgument(
                f"after_commit takes a Celery signature or task, not {type(signature).__name__}: "
                "the branch may be committed by another process, and a Python callable cannot be "
                "sent to that process. Put the code in a Celery task, and pass that task."
            )
        payload = signatures.to_payload(signature, what="the after_commit signature")
        self.signatures.append(typed_values.wrap(payload))

    def stored_signatures(self) -> str:
        """Return the `after_commit` signatures as the JSON to store with the branch's work."""
        context = after_commit_context(self.branch)
        return json.dumps(encryption.encrypt_json(self.signatures, context))


_current: ContextVar[Context | None] = ContextVar("concord_participant", default=None)


def current() -> Context | None:
    """Return the context of the participant that is running, or None outside a participant."""
    return _current.get()
