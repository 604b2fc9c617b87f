"""A holder counts its lease from the request, because the reply may have taken any time."""

from coordination.locks.client.grant import CLOCK_DRIFT
from coordination.locks.client.lease_renewal import LeaseRenewer
from tests.support.slow_replies import delay_replies

TTL_S = 300
TRUSTED_S = TTL_S * (1 - CLOCK_DRIFT)


def test_first_lease_counts_from_the_request(made, store, monkeypatch):
    request_times = delay_replies(monkeypatch, store, "acquire")
    with made(ttl=TTL_S) as grant:
        assert grant.trusted_until <= request_times[-1] + TRUSTED_S


def test_explicit_renewal_counts_from_the_request(made, store, monkeypatch):
    request_times = delay_replies(monkeypatch, store, "renew")
    with made(ttl=TTL_S) as grant:
        grant.renew()
        assert grant.trusted_until <= request_times[-1] + TRUSTED_S


def test_background_renewal_counts_from_the_request(made, store, monkeypatch):
    request_times = delay_replies(monkeypatch, store, "renew")
    with made(ttl=TTL_S) as grant:
        before = grant.trusted_until
        LeaseRenewer()._renew([grant])
        assert grant.trusted_until != before
        assert grant.trusted_until <= request_times[-1] + TRUSTED_S
