"""A model of a correct lock with fencing tokens, and of the resource that the lock guards.

The linearizability checker tests recorded lock calls against this model.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace

from tests.support.linearizability.checker import RecordedCall


@dataclass(frozen=True, slots=True)
class LockModelState:
    """The state of the modelled lock, as three fencing tokens.

    They are the current holder's token, the last token issued, and the highest token with which the
    guarded resource was written.
    """

    holder: int | None = None
    last: int = 0
    written: int = 0


class LockModel:
    """An exclusive lock with a lease, and a resource that checks fencing tokens.

    Operations:

    - ``acquire``: `token` is the granted token. The result "busy" means that nothing was granted.
    - ``release``: the result "lost" means that `token` no longer held the lock.
    - ``expire``: not a real call. `with_expiries` adds one for each grant.
    - ``write``: the result "stale" means that the resource rejected `token`.
    """

    def initial(self) -> LockModelState:
        """Return the state of a lock that has never been held."""
        return LockModelState()

    def apply(self, state: LockModelState, call: RecordedCall) -> LockModelState | None:
        """Return the state after `call`, or None if its result is impossible in this state."""
        match call.what, call.answer:
            case "acquire", "ok":
                return _after_acquire(state, call.token)
            case "acquire", "busy":
                return None if state.holder is None else state
            case (("release" | "expire"), "ok"):
                return replace(state, holder=None) if state.holder == call.token else None
            case "release", "lost":
                return None if state.holder == call.token else state
            case "write", answer:
                return _after_write(state, call.token or 0, accepted=answer == "ok")
        raise ValueError(
            f"the lock model has no operation {call.what!r} with the result {call.answer!r}"
        )


def _after_acquire(state: LockModelState, token: int | None) -> LockModelState | None:
    if state.holder is not None or token is None or token <= state.last:
        return None
    return replace(state, holder=token, last=token)


def _after_write(state: LockModelState, token: int, *, accepted: bool) -> LockModelState | None:
    if accepted != (token >= state.written):
        return None
    return replace(state, written=max(state.written, token))


def with_expiries(history: Sequence[RecordedCall], ends: Mapping[int, float]) -> list[RecordedCall]:
    """Return the history plus a synthetic ``expire`` call for each lock grant that has a lease.

    `ends` maps each fencing token to the earliest time at which its lease could expire, including
    renewals. The added calls have no response, so the linearizability checker may treat each lease
    as expiring at any later time, or never.
    """
    expiries = [
        RecordedCall(process="lease", what="expire", token=call.token, began=ends[call.token])
        for call in history
        if call.what == "acquire" and call.token is not None and call.token in ends
    ]
    return [*history, *expiries]
