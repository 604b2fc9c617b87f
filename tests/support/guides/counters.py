"""Checks for the counters guide."""

from types import SimpleNamespace

import pytest

from coordination import NotSupportedByStore, counter


def check_rate_limits_need_redis():
    with pytest.raises(NotSupportedByStore, match="Redis"):
        counter.rate_limit("search", limit=1, per=1)
    with pytest.raises(NotSupportedByStore, match="Redis"):
        counter.window("logins", per=1)


def check_rate_limit(view):
    request = SimpleNamespace(user=SimpleNamespace(pk=1))

    responses = [view(request) for _ in range(101)]

    assert [each.status_code for each in responses] == [200] * 100 + [429]
    assert responses[0].content == b"99 searches left"
    assert 1 <= int(responses[-1]["Retry-After"]) <= 61
