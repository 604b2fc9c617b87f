"""The `lock()` function and its operator methods, `force_release` and `request_revoke`."""

import secrets
from collections.abc import Mapping
from contextlib import nullcontext, suppress
from typing import Any, Never

from coordination import registry
from coordination.exceptions import CoordinationError
from coordination.kernel import durations
from coordination.kernel.names import Name
from coordination.kernel.text_sanitizer import note_text
from coordination.locks.client.base_lock import BaseLock
from coordination.locks.client.options import (
    DEFAULT,
    NESTING_LOCK_OPTIONS,
    Seconds,
    validate_kind,
    validate_note,
    validate_options,
    validate_resource,
)
from coordination.locks.client.reentrancy import Reentrancy
from coordination.locks.core.types import RESULT_TTL_MS, Resource, ResourceKind
from coordination.locks.stores.backends import lock_store
from coordination.locks.stores.protocol import LockStore
from coordination.runtime.process_identity import identity
from coordination.security.audit.actions import Action
from coordination.security.audit.api import RunningIntervention, intervention
from coordination.security.audit.results import ActionCounts


class Lock(BaseLock):
    """A named distributed lock. Create one with `lock()`."""


class ReentrantLock(Reentrancy, Lock):
    """A lock that its holder may acquire again. Create one with `lock(name, reentrant=True)`."""


class LockFunction:
    """The type of `lock`: a function that also has methods for operators."""

    def __call__(  # noqa: PLR0913
        self,
        name: Name,
        *,
        ttl: Seconds | None = None,
        wait: Seconds | None = DEFAULT,
        shared: bool = False,
        renew: bool = True,
        max_hold: Seconds | None = DEFAULT,
        using: str | None = None,
        owner: Name | None = None,
        metadata: Mapping[str, Any] | None = None,
        reentrant: bool = False,
        guard_commits: bool = True,
        **unknown: Never,
    ) -> Lock:
        """Return a distributed lock. The store is not contacted until the lock is acquired.

        Each duration is a timedelta or seconds, also as a string such as "5".

        Args:
            name: Any str, or an int, UUID or path. `lock(7)` and `lock("7")` are the same lock.
            ttl: The length of the lease in seconds. Defaults to LOCKS["TTL"].
            wait: Seconds to wait for a busy lock. None waits forever and 0 does not wait.
                Defaults to LOCKS["WAIT"].
            shared: Hold the lock together with other shared holders, like a read lock.
            renew: Renew the lease in the background while the lock is held. A lease that is not
                renewed lasts for `ttl`, even if the process ends.
            max_hold: Seconds after which renewal stops. None renews forever. Defaults to
                LOCKS["MAX_HOLD"].
            using: The alias of the store. By default, ROUTES decides.
            owner: A label for the holder. The default names the task or program, and is unique.
            metadata: JSON data to display next to the owner.
            reentrant: Let the thread, greenlet or asyncio task that holds the lock acquire it
                again. It keeps one token, and the last release frees the lock.
            guard_commits: Roll back a transaction or a single write under the lock, with
                CommitRefused, if the lock is lost before the commit.

        Raises InvalidName, InvalidArgument or NotSupportedByStore.
        """
        resource = validate_resource(ResourceKind.LOCK, name)
        options = {
            "ttl": ttl,
            "wait": wait,
            "shared": shared,
            "renew": renew,
            "max_hold": max_hold,
            "using": using,
            "owner": owner,
            "metadata": metadata,
            "reentrant": reentrant,
            "guard_commits": guard_commits,
            **unknown,
        }
        validated = validate_options(resource, options, known=NESTING_LOCK_OPTIONS)
        return (ReentrantLock if reentrant else Lock)(resource, validated)

    def force_release(
        self,
        name: Name,
        *,
        reason: str,
        actor: str,
        using: str | None = None,
        kind: str = ResourceKind.LOCK,
    ) -> list[int]:
        """Take the lock away from its holders and return their fencing tokens.

        The former holders may keep working. Their database writes under the lock roll back:
        always at READ COMMITTED in the lock's own PostgreSQL database, and elsewhere after their
        next renewal. Only fencing rejects their other writes.

        `actor` and `reason` are recorded in the lock's history and the audit log. `kind` is "lock",
        "semaphore", "election" or "barrier".
        """
        before = _audited_target(kind, name, using)
        with intervention(
            Action.FORCE_RELEASE_LOCK,
            object="lock",
            name=name,
            actor=actor,
            reason=reason,
            before=before,
        ) as record:
            details = {
                "actor": validate_note(actor, what="actor"),
                "reason": validate_note(reason, what="reason"),
            }
            resource = validate_resource(validate_kind(kind), name)
            call = secrets.token_hex(8)
            tokens = _store_for(resource, using).force_release(
                resource, call=call, result_ttl_ms=RESULT_TTL_MS, **details
            )
            record.after = {"released_tokens": tokens}
            record.counts = ActionCounts(changed=len(tokens))
            return tokens

    def request_revoke(
        self,
        name: Name,
        *,
        using: str | None = None,
        grace: Seconds = 10,
        reason: str = "",
        actor: str = "",
        kind: str = ResourceKind.LOCK,
    ) -> int:
        """Ask the holders to release the lock, and return how many were asked.

        After `grace` seconds their leases can no longer be renewed. A holder sees the request in
        `Grant.revoked_at` after its next renewal.

        Only a call with an `actor` is recorded in the audit log, so others work while that log is
        unavailable.
        """
        before = _audited_target(kind, name, using)
        audited = intervention(
            Action.REVOKE_LOCK, object="lock", name=name, actor=actor, reason=reason, before=before
        )
        with audited if actor else nullcontext(RunningIntervention(object="lock")) as record:
            details = {
                "actor": note_text(actor or identity(), what="actor"),
                "reason": note_text(reason or "", what="reason"),
            }
            grace_ms = durations.to_ms(grace, what="grace", zero=True)
            resource = validate_resource(validate_kind(kind), name)
            count = _store_for(resource, using).request_revoke(
                resource, grace_ms=grace_ms, **details
            )
            record.after = {"holders_asked": count}
            record.counts = ActionCounts(changed=count)
            return count


lock = LockFunction()


def _audited_target(kind: str, name: Name, using: str | None) -> dict[str, Any]:
    """Return the lock's store alias and kind for the audit log.

    Invalid arguments are returned as given, because invalid requests must be logged too.
    """
    with suppress(CoordinationError):
        resource = validate_resource(validate_kind(kind), name)
        using = registry.route(resource.kind, resource.name, using=using)
    return {"store": using, "kind": kind}


def _store_for(resource: Resource, using: str | None) -> LockStore:
    return lock_store(registry.route(resource.kind, resource.name, using=using))
