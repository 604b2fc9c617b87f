"""Claims the inbox record of a `@once` task, which is separate for each tenant.

Concord 0.8 used one key in all schemas, which remains the key of the public schema. So that neither
version repeats the other's task, a tenant's run also claims that shared key, with a placeholder.
The column `published_us` tells the kinds of record apart.
"""

from datetime import timedelta
from typing import Final, NamedTuple
from uuid import UUID

from django.db.models.functions import Now

from coordination.connections.django_db import tenants
from coordination.queues.inbox import repository
from coordination.queues.inbox.repository import UNACKED_DAYS, Claim
from coordination.queues.inbox.tables import InboxRecord

_ANY_SCHEMA: Final = 0
"""A record of Concord 0.8, or of a function that selects its own tenant."""
_ONE_SCHEMA: Final = 1
_PLACEHOLDER: Final = 2
"""Only Concord 0.8 takes this for the record of a task that has committed."""


class OnceKeys(NamedTuple):
    """The keys of a task's record. They are equal unless a tenant is selected."""

    own: UUID
    shared: UUID


def keys_of(scope: str, task_id: str) -> OnceKeys:
    """Return the keys of a task that runs for the selected tenants."""
    shared = repository.key_of(scope, task_id)
    if not (schemas := sorted(tenants.schemas().items())):
        return OnceKeys(own=shared, shared=shared)
    return OnceKeys(own=repository.key_of(f"{scope} {schemas}", task_id), shared=shared)


def claim(keys: OnceKeys, *, using: str, is_leftover: bool) -> tuple[Claim, UUID]:
    """Insert a task's record in the open transaction. Also return the key that has decided.

    `is_leftover` says that the tenant may be an earlier task's, and this task the public schema's.
    """
    own = repository.claim(
        keys.own, published_us=_ONE_SCHEMA, replaces_us=-1, using=using, is_session_brief=True
    )
    if keys.own == keys.shared:
        if own is Claim.DONE and _replace_placeholder(keys.own, using):
            return Claim.NEW, keys.own
    elif own is Claim.NEW:
        kinds = (_ANY_SCHEMA, _ONE_SCHEMA) if is_leftover else (_ANY_SCHEMA,)
        if (shared := _claim_shared(keys.shared, kinds, using)) is not Claim.NEW:
            return shared, keys.shared
    return own, keys.own


def has_switched(before: tenants.Tenants) -> bool:
    """Return whether a tenant was selected since `before`, even the same one, and not restored."""
    after = tenants.current()
    if after.keys() != before.keys():
        return True
    return any(after[alias].tenant is not before[alias].tenant for alias in after)


def share(keys: OnceKeys, *, using: str) -> UUID:
    """Make a claimed record count in every schema, and return its new key."""
    records = InboxRecord.objects.using(using)
    if keys.own != keys.shared:
        records.filter(key=keys.own).delete()
    forget_at = Now() + timedelta(days=UNACKED_DAYS)
    records.filter(key=keys.shared).update(published_us=_ANY_SCHEMA, forget_at=forget_at)
    return keys.shared


def _replace_placeholder(key: UUID, using: str) -> bool:
    if not tenants.aliases():
        return False
    placeholder = InboxRecord.objects.using(using).filter(key=key, published_us=_PLACEHOLDER)
    forget_at = Now() + timedelta(days=UNACKED_DAYS)
    return bool(placeholder.update(published_us=_ONE_SCHEMA, forget_at=forget_at))


def _claim_shared(key: UUID, kinds: tuple[int, ...], using: str) -> Claim:
    """Return NEW unless the key has a record of these kinds, and keep Concord 0.8 from it."""
    claim = repository.claim(key, published_us=_PLACEHOLDER, replaces_us=-1, using=using)
    if claim is Claim.NEW:
        repository.shorten_in_session([key], using=using)  # the task's end shortens only its own
    elif claim is Claim.DONE:
        records = InboxRecord.objects.using(using)
        if not records.filter(key=key, published_us__in=kinds).exists():
            return Claim.NEW
    return claim
