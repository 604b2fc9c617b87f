"""Stops the work that tests leave to Concord's background threads."""

from contextlib import contextmanager, suppress

from django.conf import settings
from django.core.signals import setting_changed

from coordination.locks.client.grant import _all_grants
from coordination.locks.client.lease_renewal import lease_renewer
from coordination.membership.client.heartbeat_thread import heartbeat_thread


@contextmanager
def scoped_leases():
    """Stop renewing the locks and memberships that the block leaves behind.

    One thread renews all leases, so a lease on a stopped server would delay the renewals of later
    tests and write warnings to their logs.
    """
    earlier_grants = set(_all_grants())
    earlier_memberships = _memberships()
    try:
        yield
    finally:
        for grant in set(_all_grants()) - earlier_grants:
            _abandon(grant)
        for membership in _memberships() - earlier_memberships:
            _stop_heartbeats(membership)


def close_caches():
    """Stop the caches' listeners, which would go on sending staleness reports for a minute."""
    setting_changed.send(sender=None, setting="CACHES", value=settings.CACHES, enter=False)


def _abandon(grant):
    grant._lost_callbacks.clear()
    if grant in lease_renewer._to_release:
        # One last attempt frees the name for later tests. The store's alias may be gone by now.
        with suppress(Exception):
            lease_renewer._try_release(grant)
    grant.mark_removed()  # so that an attempt in progress is the last to reach the store
    lease_renewer.stop_renewing(grant)


def _memberships():
    with heartbeat_thread._thread.mutex:
        return set(heartbeat_thread._registered)


def _stop_heartbeats(membership):
    # The member's lease expires. `leave()` could wait for a server that the test has stopped.
    heartbeat_thread.unpin(membership)
    with heartbeat_thread._thread.mutex:
        heartbeat_thread._registered.discard(membership)
