"""Operator actions on locks: request a release, force a release, and move locks to another store.

The page on which an operator decides may be out of date. Both release actions therefore check the
store first, and do nothing if the holders differ from those on the page. The lock can still change
hands between that check and the action, so the result reports the affected tokens. Both actions use
the public API, and the store records them in the lock's history.
"""

import logging
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from django.utils.translation import gettext as _

from coordination import registry
from coordination.base.admin.error_messages import NOTHING_DONE
from coordination.base.admin.reasons import require_actor, require_reason
from coordination.exceptions import InvalidArgument, NotOwner, OutcomeUnknown, StoreUnavailable
from coordination.kernel.reprs import short_repr
from coordination.locks.api import lock
from coordination.locks.client.options import validate_resource
from coordination.locks.core.stored_names import StoredName, is_hashed
from coordination.locks.core.types import LockInfo, ResourceKind
from coordination.locks.stores.backends import aliases_in_use, lock_store
from coordination.security.audit.actions import Action
from coordination.security.audit.api import RunningIntervention, intervention, system_user
from coordination.security.audit.results import ONE_CHANGE, ActionCounts

logger = logging.getLogger(__name__)

GRACE_S = 10


@dataclass(frozen=True, slots=True, kw_only=True)
class ExpectedLockState:
    """A lock as the operator saw it: its store, and the tokens of its holders."""

    kind: str
    name: str
    store: str
    tokens: frozenset[int]


def read_lock(kind: str, name: str, *, store: str) -> LockInfo:
    """Return the current state of a lock, read directly from its store.

    Raises InvalidName for a bad name, InvalidArgument for an unknown kind or store, and
    StoreUnavailable or OutcomeUnknown if the store does not respond.
    """
    resource = validate_resource(_parse_kind(kind), _as_shown(name))
    return lock_store(registry.route(resource.kind, resource.name, using=store)).info(resource)


def request_revoke(expected: ExpectedLockState, *, actor: str, reason: str) -> int:
    """Ask the lock holders listed in `expected` to release the lock. Return how many were asked.

    Renewals stop after `GRACE_S` seconds. Raises NotOwner if the holders have changed,
    StoreUnavailable if they could not be checked (nothing was done), OutcomeUnknown if the request
    got no response, and InvalidArgument if the reason is shorter than ten characters.
    """
    with _checked_intervention(Action.REVOKE_LOCK, expected, actor, reason) as record:
        count = lock.request_revoke(
            _as_shown(expected.name),
            using=expected.store,
            grace=GRACE_S,
            reason=reason,
            actor=actor,
            kind=expected.kind,
        )
        record.after = {"holders_asked": count}
        record.counts = ActionCounts(changed=count)
        logger.info(
            "%s %s: %s holder(s) were asked to release it (requested by %s)",
            expected.kind,
            expected.name,
            count,
            actor,
        )
        return count


def force_release(expected: ExpectedLockState, *, actor: str, reason: str) -> list[int]:
    """Take the lock away from the holders listed in `expected`, and return their fencing tokens.

    Raises NotOwner if the holders have changed, StoreUnavailable if they could not be checked
    (nothing was done), OutcomeUnknown if the release got no response, and InvalidArgument if the
    reason is shorter than ten characters.
    """
    with _checked_intervention(Action.FORCE_RELEASE_LOCK, expected, actor, reason) as record:
        tokens = lock.force_release(
            _as_shown(expected.name),
            using=expected.store,
            reason=reason,
            actor=actor,
            kind=expected.kind,
        )
        record.after = {"released_tokens": tokens}
        record.counts = ActionCounts(changed=len(tokens))
        logger.info(
            "%s %s: tokens %s were force-released by %s",
            expected.kind,
            expected.name,
            tokens,
            actor,
        )
        return tokens


@contextmanager
def _checked_intervention(
    action: Action, expected: ExpectedLockState, actor: str, reason: str
) -> Iterator[RunningIntervention]:
    """Wrap an operator's action on a lock, and record the action in the audit log.

    Raises NotOwner before the action runs if the lock's holders differ from those in `expected`.
    """
    before = {"store": expected.store, "kind": expected.kind, "tokens": sorted(expected.tokens)}
    with intervention(
        action, object="lock", name=expected.name, actor=actor, reason=reason, before=before
    ) as record:
        require_actor(actor)
        require_reason(reason)
        _require_unchanged(expected)
        yield record


def _as_shown(name: str) -> str:
    """Return a name that a page or a command shows, which may be a hashed one."""
    return StoredName(name) if is_hashed(name) else name


def _require_unchanged(expected: ExpectedLockState) -> None:
    try:
        current = read_lock(expected.kind, expected.name, store=expected.store)
    except OutcomeUnknown as error:
        # Only the read failed. The action itself was never sent.
        raise StoreUnavailable(str(error), name=expected.name, store=expected.store) from error
    tokens = frozenset(each.token or 0 for each in current.holders)
    if tokens != expected.tokens:
        raise NotOwner(
            f"{_describe_change(current)} {NOTHING_DONE}",
            name=expected.name,
            store=expected.store,
        )


def _describe_change(current: LockInfo) -> str:
    if not current.holders:
        return _("The lock has changed since the page was loaded: it is now free.")
    first, others = current.holders[0], len(current.holders) - 1
    if others:
        message = _(
            "The lock has changed since the page was loaded: it is now held by {owner}, token "
            "{token} and {count} more."
        )
    else:
        message = _(
            "The lock has changed since the page was loaded: it is now held by {owner}, token "
            "{token}."
        )
    return message.format(owner=first.owner, token=first.token, count=others)


def _parse_kind(kind: str) -> ResourceKind:
    try:
        return ResourceKind(kind)
    except ValueError:
        raise InvalidArgument(
            f"Unknown lock kind {short_repr(kind, 40)}. Use lock, semaphore, election or barrier."
        ) from None


MOVE_MARGIN_US = 24 * 3_600 * 1_000_000
"""When locks move to another store, how far its fencing tokens are raised above the old store's.

Tokens follow the clock in microseconds, so this leaves a day to change ROUTES before the old
store's tokens catch up.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class RaisedTokenFloor:
    """The result of `raise_floor()`: the new lower bound for the fencing tokens of a store."""

    store: str
    floor: int
    """Every future token of the store is greater than this."""
    sources: tuple[str, ...]


def raise_floor(to: str, *, sources: tuple[str, ...] = (), reason: str = "") -> RaisedTokenFloor:
    """Prepare to move locks to the store `to` without their fencing tokens decreasing.

    Every future token of `to` will be greater than any token that `sources` have issued, or will
    issue in the next 24 hours. That leaves the operator a day to route the locks to `to`.

    Args:
        to: The alias of the store that will serve the locks.
        sources: The aliases that served them so far. Defaults to those in ROUTES and DEFAULT.
        reason: The reason to record in the audit log.

    Raises InvalidArgument or NotSupportedByStore for a bad alias, and StoreUnavailable if a store
    cannot be reached, because its tokens are then unknown.
    """
    with intervention(
        Action.MOVE_LOCKS,
        object="lock",
        name=to,
        actor=system_user(),
        reason=reason,
        before={"sources": sources},
    ) as record:
        source_aliases = sources or tuple(sorted(aliases_in_use() - {to}))
        if to in source_aliases:
            raise InvalidArgument(
                f"Store {to!r} cannot be both the source and the target when moving locks.",
                store=to,
            )
        if not source_aliases:
            raise InvalidArgument(
                f"No store other than {to!r} is in use for locks. Use --from to name the store "
                "that the locks are moving from."
            )
        target = lock_store(to)
        floor = max(lock_store(each).highest_token() for each in source_aliases) + MOVE_MARGIN_US
        target.raise_tokens(floor)
        record.before["sources"], record.after = source_aliases, {"floor": floor}
        record.counts = ONE_CHANGE
        return RaisedTokenFloor(store=to, floor=floor, sources=source_aliases)
