"""The actions on locks that the admin and the dashboard offer."""

from django.utils.text import format_lazy
from django.utils.translation import gettext_lazy as _
from django.utils.translation import ngettext_lazy

from coordination.base.admin.operator_actions import (
    ActionAttempt,
    ActionMessage,
    AdminAction,
    operator_action,
)
from coordination.locks import operations
from coordination.locks.operations import GRACE_S, ExpectedLockState
from coordination.security.audit.actions import Action

_TOKENS_MAX = 10_000
_TOKEN_DIGITS = 20


def _holder_tokens(attempt: ActionAttempt) -> str:
    return ",".join(str(each["token"]) for each in attempt.record.holders if each.get("token"))


def _expected(attempt: ActionAttempt) -> ExpectedLockState:
    """Return the lock, with the holders' fencing tokens that the operator saw."""
    texts = attempt.form.get("tokens", "").split(",")[:_TOKENS_MAX]
    tokens = (int(each) for each in texts if each.isdecimal() and len(each) <= _TOKEN_DIGITS)
    kind = attempt.details["kind"]
    return ExpectedLockState(
        kind=kind, name=attempt.name, store=attempt.store, tokens=frozenset(tokens)
    )


@operator_action(
    Action.REVOKE_LOCK,
    _expected,
    AdminAction(
        "request_revoke",
        _("Ask to release"),
        applies=lambda row: row.holding,
        context={"grace_s": GRACE_S},
    ),
    preview=_holder_tokens,
)
def request_release(attempt: ActionAttempt, lock: ExpectedLockState) -> ActionMessage:
    """Ask the holders of a lock to release it."""
    count = operations.request_revoke(lock, **attempt.audit)
    if not count:
        text = _("The lock is no longer held, so no request was sent.")
        return ActionMessage(text)
    text = (
        _("The holder was asked to release the lock. Lease renewal stops in {seconds} s.")
        if count == 1
        else _(
            "{count} holders were asked to release the lock. Lease renewal stops in {seconds} s."
        )
    )
    return ActionMessage(format_lazy(text, count=count, seconds=GRACE_S))


@operator_action(
    Action.FORCE_RELEASE_LOCK,
    _expected,
    AdminAction("force_release", _("Force release"), applies=lambda row: row.holding),
    preview=_holder_tokens,
    confirm=lambda _attempt, lock: max(lock.tokens, default=0),
)
def force_release(attempt: ActionAttempt, lock: ExpectedLockState) -> ActionMessage:
    """Take a lock from its holders. The result's value is their tokens."""
    tokens = [str(token) for token in operations.force_release(lock, **attempt.audit)]
    if not tokens:
        text = _("The lock is no longer held, so nothing was released.")
        return ActionMessage(text)
    text = ngettext_lazy(
        "Force-released token {tokens}. The next grant will have a higher token.",
        "Force-released tokens {tokens}. The next grant will have a higher token.",
        len(tokens),
    )
    return ActionMessage(format_lazy(text, tokens=", ".join(tokens)), value=tokens)
