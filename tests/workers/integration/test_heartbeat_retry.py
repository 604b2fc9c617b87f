"""One failed heartbeat does not make a process look dead."""

from types import SimpleNamespace

from coordination.runtime import clock, retry
from coordination.workers.heartbeats.sender import INTERVAL_S, ProcessHeartbeat
from coordination.workers.heartbeats.types import ProcessKind, ProcessStatus


def test_the_heartbeat_after_a_failed_one_is_not_skipped(own, monkeypatch):
    reports = []

    def report():
        reports.append(ProcessStatus(kind=ProcessKind.SWEEP, host="a", pid=1, up_ms=1))
        return reports[-1]

    heartbeat = ProcessHeartbeat("sweep@a", report)
    own.kill()
    heartbeat.send()
    later = SimpleNamespace(monotonic=lambda: clock.monotonic() + INTERVAL_S)
    monkeypatch.setattr(retry, "clock", later)
    heartbeat.send()

    assert len(reports) == 2
