"""A consumer counts its lease from the request, because the reply may have taken any time."""

import pytest

from coordination.queues.client import lease_renewal
from tests.support.queues.consumption import one
from tests.support.slow_replies import delay_replies

pytestmark = pytest.mark.parametrize("using", ["redis"], indirect=True)

VISIBILITY_S = 300


def test_first_lease_counts_from_the_request(made, store, monkeypatch):
    q = made(visibility=VISIBILITY_S)
    q.publish("x")
    request_times = delay_replies(monkeypatch, store, "reserve")
    message = one(q)
    assert message.trusted_until <= request_times[-1] + VISIBILITY_S
    message.ack()


def test_renewal_counts_from_the_request(made, store, monkeypatch):
    q = made(visibility=VISIBILITY_S)
    q.publish("x")
    message = one(q)
    before = message.trusted_until
    request_times = delay_replies(monkeypatch, store, "extend")
    lease_renewal.renew(q, [message])
    assert before < message.trusted_until <= request_times[-1] + VISIBILITY_S
    message.ack()
