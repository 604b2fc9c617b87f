"""Stores counts of commits as a block's process does."""

from coordination.runtime import clock
from coordination.transactions.core.endings import Ending, EndingCount
from coordination.transactions.endings import reporter


def a_count(name="checkout", ending=Ending.FAILED, **fields):
    return EndingCount(name=name, ending=ending, **{"last_ms": clock.time_ms()} | fields)


def store(*counts):
    assert reporter._write(counts)
