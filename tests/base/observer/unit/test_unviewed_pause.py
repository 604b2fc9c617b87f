"""Without a viewer, the observer works in larger batches as long as they lose no detail."""

import pytest

from coordination.management.observer_pacing import unviewed_pause_s


@pytest.mark.parametrize(("events_per_s", "settled_s"), [(10, 1.0), (200, 0.5), (5_000, 0.15)])
@pytest.mark.parametrize("pause_s", [0.0, 1.0])
def test_pause_follows_a_steady_load(events_per_s, settled_s, pause_s):
    for _ in range(10):
        pause_s = unviewed_pause_s(pause_s, events=max(1, round(events_per_s * pause_s)))

    assert pause_s == pytest.approx(settled_s, rel=0.02)
