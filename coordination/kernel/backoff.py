"""Exponential backoff with jitter."""


def backoff_ms(attempt: int, *, base_ms: int, cap_ms: int, uniform: float) -> int:
    """Return the delay after a failed attempt, in milliseconds.

    The delay doubles with each attempt, up to ``cap_ms``. Jitter then picks between half and all of
    it, so that callers spread out but none retries immediately.

    Args:
        attempt: the number of failed attempts, from 1.
        base_ms: the delay after the first failure.
        cap_ms: the longest delay.
        uniform: a random number in [0, 1), which the caller supplies.
    """
    # Beyond 2**32 the cap applies anyway, and an unbounded shift would build huge integers.
    full_ms = min(cap_ms, base_ms << min(max(attempt, 1) - 1, 32))
    return round(full_ms / 2 + full_ms / 2 * uniform)
