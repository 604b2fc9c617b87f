"""The functions behind the `coordination.lock.*` Celery tasks. Arguments and results are JSON."""

import hashlib
import secrets
from dataclasses import replace
from typing import Any

from coordination import conf, registry
from coordination.base.celery_api import signatures
from coordination.exceptions import InvalidArgument, NotOwner
from coordination.kernel import durations, names
from coordination.kernel.reprs import short_repr
from coordination.kernel.timestamps import from_us
from coordination.locks.client.options import (
    LockOptions,
    reject_unknown_options,
    validate_note,
    validate_options,
    validate_resource,
)
from coordination.locks.client.request_builder import build_request
from coordination.locks.continuations.enqueue import enqueue
from coordination.locks.continuations.types import ContinuationForm
from coordination.locks.core.types import (
    Blocked,
    Claimant,
    Granted,
    LockInfo,
    LockRequest,
    ReleaseResult,
    RequestFinished,
    Resource,
    ResourceKind,
)
from coordination.locks.stores.backends import lock_store
from coordination.locks.stores.protocol import LockStore
from coordination.runtime.retry import retry_if_unknown
from coordination.security.audit.actions import Action
from coordination.security.audit.api import intervention
from coordination.security.audit.results import ActionCounts

OPTIONS = ("ttl", "wait", "shared", "using", "owner", "metadata")


def acquire(
    name: str,
    *,
    op_id: str,
    then: dict[str, Any] | None = None,
    on_timeout: dict[str, Any] | None = None,
    **options: Any,
) -> dict[str, Any]:
    """Try to acquire a lock. The call is idempotent for `op_id`. Raises CoordinationError.

    The lease lasts `ttl` and is not renewed automatically. With `then`, a signature whose task is
    allowed by CONTINUATIONS, the request waits in the lock's queue for up to `wait` seconds without
    occupying a worker. `then` is sent with the fencing token in its `concord_token` header. If the
    wait times out, `on_timeout` is sent instead.

    Options: ttl, wait, shared, using, owner, metadata.
    """
    resource, lock_options = _parse_arguments(name, options)
    id_ = _request_id(op_id, resource)
    if then is not None:
        return _enqueue(id_, resource, lock_options, ContinuationForm.THEN, then, on_timeout)
    if on_timeout is not None or "wait" in options:
        raise InvalidArgument(
            "The arguments `wait` and `on_timeout` can only be used with `then`, the task to "
            "run once the lock is granted. Without `then`, the acquire task tries once and does "
            "not wait."
        )
    store = _store(resource, lock_options.using)
    request = replace(
        build_request(resource, lock_options),
        id=id_,
        owner=lock_options.owner or f"task:{names.validate_name(op_id, what='op_id'):.100}",
        # One op id may be used for several locks, so give each request its own context.
        context=f"op:{id_}",
        result_ttl_ms=conf.current().op_id_ttl_ms,
    )
    result = retry_if_unknown(
        lambda deadline_ms: store.acquire(request, waiter_ttl_ms=0, deadline_ms=deadline_ms),
        deadline_ms=store.deadline_ms,
    )
    match result:
        case Granted():
            return {
                "granted": True,
                "grant": request.id,
                "token": result.token,
                "owner": request.owner,
                "expires_at": from_us(result.until_us).isoformat(),
            }
        case RequestFinished():
            return {"granted": False, "grant": request.id, "lost": True}
        case Blocked():
            # Not `retry_after_ms`, which is only the time until a waiter's next poll.
            return {"granted": False, "free_in": round(store.info(resource).ttl_left, 3)}


def run_locked(
    name: str,
    signature: dict[str, Any],
    *,
    op_id: str,
    on_timeout: dict[str, Any] | None = None,
    **options: Any,
) -> dict[str, Any]:
    """Queue a task to run once it is granted the lock. The call is idempotent for `op_id`.

    No worker is occupied during the wait. The worker that runs the task renews the lease and
    releases the lock afterwards. The fencing token is in the task's `concord_token` header. The
    options are those of `acquire`.
    """
    resource, lock_options = _parse_arguments(name, options)
    id_ = _request_id(op_id, resource)
    if isinstance(signature, dict) and signature.get("options"):
        raise InvalidArgument(
            "The signature for run_locked cannot have options (such as queue or countdown): the "
            "worker that is granted the lock runs the task directly, so they would have no effect. "
            "Remove the options."
        )
    return _enqueue(id_, resource, lock_options, ContinuationForm.RUN, signature, on_timeout)


def release(
    name: str, *, grant: str, using: str | None = None, op_id: str | None = None
) -> dict[str, Any]:
    """Release the `grant` that `acquire` returned. Raises NotOwner if it is no longer held.

    The call is idempotent regardless of `op_id`: a retry gets the first result.
    """
    request, store = _request_for_grant(name, grant, using)
    if store.release(request) is ReleaseResult.LOST:
        raise NotOwner(
            f"{request.resource} is not held by grant {short_repr(grant)}, so it was not released. "
            "The lease may have expired, or `grant` is not the id that `acquire` returned.",
            name=request.resource.name,
        )
    return {}


def renew(
    name: str,
    *,
    grant: str,
    ttl: Any = None,
    using: str | None = None,
    op_id: str | None = None,
) -> dict[str, Any]:
    """Restart the lease of the `grant` that `acquire` returned. Raises NotOwner if it has ended.

    `op_id` is ignored. A retry renews the lease again, which is harmless.
    """
    request, store = _request_for_grant(name, grant, using, ttl=ttl)
    (held,) = store.renew([request])
    if isinstance(held, Granted):
        return {"token": held.token, "expires_at": from_us(held.until_us).isoformat()}
    if held is not None:
        raise held
    raise NotOwner(
        f"{request.resource} is not held by grant {short_repr(grant)}, so the lease was not "
        "renewed. It may have expired or been released. Acquire the lock again.",
        name=request.resource.name,
    )


def info(name: str, *, using: str | None = None) -> dict[str, Any]:
    """Return the current holders, and the waiters in queue order."""
    resource = validate_resource(ResourceKind.LOCK, name)
    return as_json(_store(resource, using).info(resource))


def force_release(
    name: str, *, reason: str, actor: str, using: str | None = None, op_id: str | None = None
) -> dict[str, Any]:
    """Force-release the lock, as `lock.force_release` does, and return the holders' tokens.

    The call is idempotent for `op_id`, so a retry does not remove the next holder.
    """
    with intervention(
        Action.FORCE_RELEASE_LOCK,
        object="lock",
        name=name,
        actor=actor,
        reason=reason,
        before={"store": using, "op_id": op_id},
    ) as record:
        details = {
            "actor": validate_note(actor, what="actor"),
            "reason": validate_note(reason, what="reason"),
        }
        resource = validate_resource(ResourceKind.LOCK, name)
        # Without an op id, the caller has no way to repeat this same call.
        call = (
            secrets.token_hex(8) if op_id is None else _request_id(op_id, resource, prefix="force ")
        )
        tokens = _store(resource, using).force_release(
            resource, call=call, result_ttl_ms=conf.current().op_id_ttl_ms, **details
        )
        record.after = {"released_tokens": tokens}
        record.counts = ActionCounts(changed=len(tokens))
    return {"tokens": tokens}


def as_json(lock_info: LockInfo) -> dict[str, Any]:
    """Return the state of a lock as JSON values."""
    return {
        "name": lock_info.name,
        "store": lock_info.store,
        "at": lock_info.at.isoformat(),
        "token": lock_info.token,
        "owner": lock_info.owner,
        "ttl_left": lock_info.ttl_left,
        "holders": [_claimant_json(each) for each in lock_info.holders],
        "waiters": [_claimant_json(each) for each in lock_info.waiters],
    }


def _claimant_json(each: Claimant) -> dict[str, Any]:
    return {
        "owner": each.owner,
        "mode": each.mode.value,
        "token": each.token,
        "since": each.since.isoformat(),
        "until": each.until.isoformat(),
        "context": each.context,
        "metadata": dict(each.metadata),
    }


def _parse_arguments(name: str, options: dict[str, Any]) -> tuple[Resource, LockOptions]:
    resource = validate_resource(ResourceKind.LOCK, name)
    reject_unknown_options("acquire", options, OPTIONS)
    return resource, validate_options(resource, options)


def _enqueue(
    id_: str,
    resource: Resource,
    lock_options: LockOptions,
    form: ContinuationForm,
    signature: object,
    on_timeout: object,
) -> dict[str, Any]:
    what = "then" if form is ContinuationForm.THEN else "signature"
    row = enqueue(
        id_,
        resource.name,
        store=registry.route(ResourceKind.LOCK, resource.name, using=lock_options.using),
        options=lock_options,
        context=f"op:{id_}",
        form=form,
        signature=signatures.parse_allowed(signature, what=what),
        on_timeout=None
        if on_timeout is None
        else signatures.parse_allowed(on_timeout, what="on_timeout"),
    )
    return {"continuation": row.id, "state": str(row.state), "token": row.token}


def _request_for_grant(
    name: str, grant: object, using: str | None, *, ttl: Any = None
) -> tuple[LockRequest, LockStore]:
    """Return the `LockRequest` and the store with which to release or renew a grant.

    `grant` is the id that the `acquire` task returned. The request has only the fields that those
    two operations need, not the original options.
    """
    resource = validate_resource(ResourceKind.LOCK, name)
    id_ = names.validate_identifier(grant, what="grant")
    ttl_ms = {} if ttl is None else {"ttl": durations.to_ms(ttl, what="ttl") / 1000}
    request = build_request(resource, validate_options(resource, ttl_ms))
    # Releasing must not shorten how long the op id is remembered.
    result_ttl_ms = conf.current().op_id_ttl_ms
    return replace(request, id=id_, result_ttl_ms=result_ttl_ms), _store(resource, using)


def _request_id(op_id: object, resource: Resource, *, prefix: str = "") -> str:
    """Return the id of a lock request, hashed from the caller's idempotency key `op_id`.

    The hash includes the lock's name, so one `op_id` gives a different id for each lock.
    """
    op = names.validate_name(op_id, what="op_id")
    text = f"{prefix}{resource.kind} {names.quote_name(resource.name)} {op}"
    return hashlib.sha256(text.encode()).hexdigest()[:32]


def _store(resource: Resource, using: str | None) -> LockStore:
    return lock_store(registry.route(resource.kind, resource.name, using=using))
