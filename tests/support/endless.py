"""Inputs that never end, or that expand enormously."""

from itertools import count


def endless(make=lambda number: number, *, fail_after=2_000_000):
    """Yield items without end. A reader without a limit fails the test, not the machine."""
    for number in count():
        assert number < fail_after, "the iterator was read far beyond its limit"
        yield make(number)


def nested(levels):
    value = 1
    for _ in range(levels):
        value = {"a": value}
    return value


def cycle():
    value = []
    value.append(value)
    return value


def doubled(levels):
    """Return lists that each hold the next twice, as YAML's aliases produce."""
    value = 1
    for _ in range(levels):
        value = [value, value]
    return value
