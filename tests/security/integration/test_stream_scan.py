"""Replacing a Redis stream neither loses new entries nor brings back lost ones."""

import json
import secrets

import pytest

from coordination import registry
from coordination.security import stream_scan


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize(
    ("at", "command", "left", "rewritten"),
    [
        (6, ("XADD", "7-0", "e", "7"), [1, 2, 3, 4, 5, 6, 7], 6),
        (6, ("DEL",), [], 0),
        (6, ("XDEL", "6-0"), [1, 2, 3, 4, 5], 0),
        (1, ("XTRIM", "MAXLEN", 1), [6], 0),
    ],
)
def test_change_during_the_copy(clustered, use_keys, monkeypatch, at, command, left, rewritten):
    use_keys("new")
    monkeypatch.setattr(stream_scan, "PAGE_ENTRIES", 3)
    store, key, seen = registry.redis_store(clustered), f"concord:{{{secrets.token_hex(4)}}}:s", []
    for number in range(1, 7):
        store.call("XADD", key, f"{number}-0", "e", number)

    def convert(change, value):
        seen.append(int(value))
        if len(seen) == 6 + at:  # the first pass only counts
            store.call(command[0], key, *command[1:])
        return json.dumps(change.json(int(value), "test")).encode()

    assert stream_scan.scan_stream(store, key, convert, True).rewritten == rewritten
    assert [id_ for id_, _ in store.call("XRANGE", key, "-", "+")] == [b"%d-0" % n for n in left]
    assert store.call("PTTL", key) < 0
