"""Threads look up owners while members come and go."""

import threading
from collections.abc import Callable

import pytest

from coordination.exceptions import CoordinationError
from coordination.membership.api import Membership

THREADS = 8
CHANGES = 12
AT_ONCE = 200


@pytest.mark.cases(ci=1)
def test_concurrent_lookups_never_fail_during_churn(
    made: Callable[[], Membership],
) -> None:
    made().join("steady")
    onlooker, passing = made(), made()
    over = threading.Event()
    failures: list[object] = []
    epochs: list[set[int]] = [set() for _ in range(THREADS)]

    def look_up(seen: set[int]) -> None:
        # Pause as real callers would. A tight loop would only test the GIL.
        while not over.wait(0.001):
            for number in range(AT_ONCE):
                try:
                    owner = onlooker.ring().owner(f"key:{number}")
                except (CoordinationError, LookupError) as error:
                    failures.append(error)
                else:
                    if owner != "steady" and not owner.startswith("passing"):
                        failures.append(owner)
            seen.add(onlooker.ring().epoch)

    readers = [threading.Thread(target=look_up, args=(seen,)) for seen in epochs]
    for reader in readers:
        reader.start()
    try:
        for change in range(CHANGES):
            passing.join(f"passing-{change}")
            onlooker.heartbeat()
            passing.leave()
            onlooker.heartbeat()
    finally:
        over.set()
        for reader in readers:
            reader.join()

    assert failures == []
    assert all(len(seen) > 2 for seen in epochs)
