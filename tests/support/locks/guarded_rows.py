"""Rows that a test writes under a lock, and a way to lose that lock."""

import pytest
from django.contrib.auth.models import Group

from coordination import LockLost, lock


def write(name="row"):
    Group.objects.create(name=name)


def rows():
    return sorted(Group.objects.filter(name__startswith="row").values_list("name", flat=True))


def force(grant):
    """Take the lock away. Its holder does not notice."""
    lock.force_release(
        grant.name, using=grant.store, kind=grant.resource.kind, actor="ada", reason="a test"
    )


def lose(grant):
    """Take the lock away, and let its holder notice."""
    grant = getattr(grant, "grants", [grant])[-1]
    force(grant)
    with pytest.raises(LockLost):
        grant.renew()
