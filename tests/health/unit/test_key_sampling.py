"""A project without keys does not pay for a fast search for missing ones."""

from types import SimpleNamespace

from coordination.health.probes import key_inspection, value_locations


def test_only_a_requested_run_reads_many_batches(monkeypatch):
    cursors = []

    def scan(cursor, _rewrites):
        cursors.append(cursor)
        return SimpleNamespace(by_key={}, cursor="next")

    location = SimpleNamespace(name="endless", is_sampled=True, scan=scan)
    monkeypatch.setattr(value_locations, "list_locations", lambda: [location])
    limits = {"KEYLESS_FIRST_AFTER_S": 0, "KEYLESS_PAUSE_S": 0, "RUN_S": 60, "REQUESTED_RUN_S": 90}
    for name, seconds in limits.items():
        monkeypatch.setattr(key_inspection, name, seconds)
    inspection = key_inspection.KeyInspection()

    inspection.run_if_due()
    inspection.run_if_due()
    assert len(cursors) == key_inspection.KEYLESS_PROMPT_BATCHES + 1

    inspection.expire()
    inspection.run_if_due()
    assert len(cursors) == key_inspection.FIRST_ROUND_BATCHES
