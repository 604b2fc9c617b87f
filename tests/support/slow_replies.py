"""Delays a real store's replies, to tell a lease counted from the request from a later one."""

from coordination.runtime import clock
from tests.support.waiting import pass_time

DELAY_S = 0.02


def delay_replies(monkeypatch, store, method):
    """Delay each result of the store's method. Return a list that collects the calls' start times.

    A busy machine only lengthens the delay, so comparisons with these times need no tolerance.
    """
    call = getattr(type(store), method)
    request_times = []

    def delayed(*args, **kwargs):
        request_times.append(clock.monotonic())
        reply = call(*args, **kwargs)
        pass_time(DELAY_S)
        return reply

    monkeypatch.setattr(type(store), method, delayed)
    return request_times
