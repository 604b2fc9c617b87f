"""A member counts its lease from the request, because the reply may have taken any time."""

import pytest

from coordination.membership.api import LEASE_MARGIN
from tests.support.slow_replies import delay_replies


@pytest.mark.parametrize("using", ["redis"], indirect=True)
def test_lease_counts_from_the_heartbeat_request(made, monkeypatch):
    membership = made()
    request_times = delay_replies(monkeypatch, membership.source, "heartbeat")
    membership.join("a")
    _, trusted_until = membership._lease
    trusted_s = membership.source.lease_ms / 1000 * (1 - LEASE_MARGIN)
    assert 0 < trusted_until <= request_times[-1] + trusted_s
