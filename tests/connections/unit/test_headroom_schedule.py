"""A listener reads `pg_stat_activity` often only when its process starts to work."""

from coordination.connections.postgresql.listener import POLL_S, HeadroomSchedule


def checks(*, wakeups=(), probes=(), seconds):
    schedule = HeadroomSchedule()
    times = []
    for now in (step * POLL_S for step in range(int(seconds / POLL_S))):
        if now in wakeups:
            schedule.record_wakeup(now)
        if schedule.start_if_due(now, was_notified=now in wakeups or now in probes):
            times.append(now)
    return times


def test_checks_slow_down_under_steady_wakeups():
    assert checks(wakeups=range(12), seconds=12) == [0, 0.25, 0.75, 1.75, 3.5, 5.5, 7.5, 9.5, 11.5]


def test_idle_listener_checks_with_each_probe_and_often_after_a_wakeup():
    found = checks(wakeups=[11], probes=[0, 5, 10], seconds=20)

    assert found == [0, 5, 10, 11, 11.25, 11.75, 12.75, 14.5]
