"""Claims the inbox record of a `@once` task, which is separate for each tenant.

A task also has a shared key, which is its own in the public schema. A record under that key can
count for all tenants. The column `published_us` tells the kinds of record apart.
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
"""The record of a function that selects its own tenant."""
_ONE_SCHEMA: Final = 1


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
    if keys.own != keys.shared and own is Claim.NEW:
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
    fields = {"published_us": _ANY_SCHEMA, "forget_at": Now() + timedelta(days=UNACKED_DAYS)}
    if keys.own != keys.shared:
        records.filter(key=keys.own).delete()
    if not records.filter(key=keys.shared).update(**fields):
        records.create(key=keys.shared, **fields)
    return keys.shared


def _claim_shared(key: UUID, kinds: tuple[int, ...], using: str) -> Claim:
    """Return NEW unless the key has a record of these kinds, and keep other runs from it."""
    claim = repository.claim(key, published_us=_ONE_SCHEMA, replaces_us=-1, using=using)
    record = InboxRecord.objects.using(using).filter(key=key)
    if claim is Claim.NEW:
        record.delete()  # the claim's advisory lock lasts until the commit
    elif claim is Claim.DONE and not record.filter(published_us__in=kinds).exists():
        return Claim.NEW
    return claim
