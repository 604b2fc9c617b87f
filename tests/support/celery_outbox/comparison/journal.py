"""The file in which the processes of one run record what happens to its tasks.

Ids differ between runs, so each task has a keyword argument `key` by which it is compared.
"""

import json
import re
from collections import defaultdict
from pathlib import Path

_FILE = Path("journal")
_UUID = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")


def record(event, task_id, *, key=None, **details):
    """Append an event. The first `key` that is given for an id names that task."""
    line = json.dumps({"event": event, "id": task_id, "key": key, "details": details}, default=repr)
    with _FILE.open("ab", buffering=0) as file:
        file.write(f"{line}\n".encode())


class Journal:
    """The events so far."""

    def __init__(self):
        # The last piece is empty, or a line that is being written.
        lines = _FILE.read_text().split("\n")[:-1] if _FILE.exists() else []
        self._entries = [json.loads(line) for line in lines]
        self._keys = {}
        for entry in self._entries:
            if entry["key"]:
                self._keys.setdefault(entry["id"], entry["key"])

    def ids(self):
        """Return the task ids of each key."""
        ids = defaultdict(list)
        for task_id, key in self._keys.items():
            ids[key].append(task_id)
        return ids

    def keys_of(self, event):
        """Return the task's key for each event of this kind, in their order."""
        return [self._key(entry) for entry in self._entries if entry["event"] == event]

    def events(self):
        """Return each key's events as text. They are sorted, because processes race to write."""
        events = defaultdict(list)
        for entry in self._entries:
            details = json.dumps(entry["details"], sort_keys=True)
            events[self._key(entry)].append(f"{entry['event']} {self.without_ids(details)}")
        return {key: sorted(texts) for key, texts in events.items()}

    def without_ids(self, text):
        return _UUID.sub(lambda found: f"<{self._keys.get(found[0], 'id')}>", text)

    def _key(self, entry):
        return self._keys.get(entry["id"], "no key")
