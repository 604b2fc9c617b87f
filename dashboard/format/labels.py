"""The label, icon and colour (hue) of every state, shared by templates and scripts.

The hues are `ok` (verified or done), `busy` (in progress), `wait` (undecided), `bad` (violated),
`idle` (finished) and `unknown`.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from django.utils.translation import gettext_lazy as _
from django.utils.translation import pgettext_lazy

from coordination.translatable import Text

# state → (label, icon, hue, whether only the icon is coloured)
TRANSACTION_STATES: Final[dict[str, tuple[Text, str, str, bool]]] = {
    "voting": (_("Voting"), "busy", "busy", False),
    "in_doubt": (_("In doubt"), "doubt", "wait", False),
    "applying": (_("Applying"), "busy", "busy", False),
    "undoing": (_("Rolling back"), "undo", "busy", False),
    "committed": (_("Committed"), "ok", "ok", True),
    "aborted": (_("Aborted"), "ended", "idle", True),
    "heuristic": (_("Heuristic"), "bolt", "wait", False),
}
LOCK_STATES: Final[dict[str, tuple[Text, str, str, bool]]] = {
    "disputed": (_("Disputed"), "bad", "bad", False),
    "held": (_("Held"), "lock", "busy", False),
    "handed": (_("Handed over"), "arrow", "busy", False),
    "ending": (_("Lease expiring"), "clock", "wait", False),
    "ran_out": (_("Lease expired"), "ended", "idle", False),
    "unknown": (_("Unknown"), "unknown", "unknown", False),
    "free": (_("Free"), "unlock", "idle", False),
}
QUEUE_STATES: Final[dict[str, tuple[Text, str, str, bool]]] = {
    "disputed": (_("Disputed"), "bad", "bad", False),
    "unknown": (_("Unknown"), "unknown", "unknown", False),
    "paused": (_("Paused"), "pause", "wait", False),
    "failing": (_("Failing"), "bad", "bad", False),
    "dead": (_("Dead letters"), "mail", "wait", False),
    "backing_up": (_("Backlog"), "bar", "wait", False),
    "flowing": (_("Flowing"), "ok", "ok", True),
    "idle": (_("Idle"), "ended", "idle", True),
    "letters": (_("Dead-letter queue"), "queue", "idle", True),
}
# message state → (label, icon, hue)
MESSAGE_STATES: Final[dict[str, tuple[Text, str, str]]] = {
    "waiting": (_("Waiting"), "glass", "idle"),
    "letter": (_("Dead letter"), "mail", "wait"),
    "in_flight": (_("In flight"), "busy", "busy"),
    "acked": (_("Acked"), "ok", "ok"),
    "dead": (_("Dead-lettered"), "mail", "wait"),
    "expired": (_("Expired"), "clock", "idle"),
    "purged": (_("Purged"), "x", "idle"),
    "moved": (_("Moved"), "arrow", "idle"),
}
# event in a message's history → (label, icon, hue)
MESSAGE_EVENTS: Final[dict[str, tuple[Text, str, str]]] = {
    "published": (_("Published"), "send", ""),
    "arrived": (_("Moved here"), "arrow", ""),
    "buried": (_("Arrived in the dead-letter queue"), "mail", "wait"),
    "redriven": (_("Redriven"), "undo", "busy"),
    "taken": (_("Reserved"), "busy", "busy"),
    "extended": (_("Lease extended"), "clock", ""),
    "retried": (_("Attempt failed, retry scheduled"), "cycle", "wait"),
    "released": (_("Released without processing"), "undo", ""),
    "lapsed": (_("Lease expired"), "clock", "wait"),
    "acked": (_("Acked"), "ok", "ok"),
    "died": (_("Dead-lettered"), "bad", "bad"),
    "expired": (_("Expired"), "clock", ""),
    "purged": (_("Purged"), "x", "wait"),
    "moved": (_("Moved out"), "arrow", ""),
    "refused": (_("Stale receipt rejected"), "fence", ""),
}
# state of a bulk operation → (label, icon, hue)
BULK_OPERATION_STATES: Final[dict[str, tuple[Text, str, str]]] = {
    "running": (_("Running"), "busy", "busy"),
    "done": (_("Done"), "ok", "ok"),
    "stopped": (_("Stopped"), "pause", "wait"),
    "failed": (_("Failed"), "bad", "bad"),
}
# status of a grant → (label, icon, hue)
GRANT_STATES: Final[dict[str, tuple[Text, str, str]]] = {
    "held": (_("Held"), "lock", "busy"),
    "released": (_("Released"), "unlock", "idle"),
    "expired": (_("Lease expired"), "clock", "wait"),
    "forced": (_("Force-released"), "bolt", "wait"),
    "unseen": (_("End not recorded"), "unknown", "unknown"),
}
# kind of lock → icon while it is held
LOCK_KIND_ICONS: Final[dict[str, str]] = {
    "lock": "lock",
    "semaphore": "bar",
    "election": "key",
    "barrier": "pause",
}
COUNTER_STATES: Final[dict[str, tuple[Text, str, str, bool]]] = {
    "disputed": (_("Disputed"), "bad", "bad", False),
    "unknown": (_("Unknown"), "unknown", "unknown", False),
    "deleted": (_("Deleted"), "x", "idle", False),
    "at_bound": (_("At bound"), "bar", "wait", False),
    "counting": (_("Counting"), "counter", "busy", False),
    "still": (_("Idle"), "ended", "idle", False),
}
# type of counter change → (label, icon)
COUNTER_CHANGES: Final[dict[str, tuple[Text, str]]] = {
    "added": (_("Added"), "plus"),
    "set": (_("Set"), "reg"),
    "compare_and_set": (_("Compare and set"), "check"),
    "reset": (_("Reset"), "undo"),
    "deleted": (_("Deleted"), "x"),
}
CACHE_STATES: Final[dict[str, tuple[Text, str, str, bool]]] = {
    "disputed": (_("Bound exceeded"), "bad", "bad", False),
    "unknown": (_("Unknown"), "unknown", "unknown", False),
    "gap": (_("Unproven"), "unknown", "unknown", False),
    "near_bound": (_("Near bound"), "clock", "wait", False),
    "within": (_("Within bound"), "ok", "ok", True),
    "idle": (_("Idle"), "ended", "idle", True),
}
KEY_STATES: Final[dict[str, tuple[Text, str, str, bool]]] = {
    "rejected": (_("Write rejected"), "bad", "bad", False),
    "unflushed": (_("Not flushed yet"), "glass", "wait", False),
    "newest": (_("Newest"), "ok", "ok", True),
    "older": (_("Outdated"), "clock", "wait", False),
    "absent": (_("Absent"), "ended", "idle", True),
}
WORKER_STATES: Final[dict[str, tuple[Text, str, str, bool]]] = {
    "stopped": (_("Shut down"), "ended", "idle", False),
    "silent": (_("Silent"), "unknown", "unknown", False),
    "working": (_("Working"), "busy", "busy", False),
    "idle": (_("Idle"), "ended", "idle", True),
    "running": (_("Running"), "ok", "ok", True),
}
# `concord` subcommand → description of its process
PROCESS_DESCRIPTIONS: Final[dict[str, Text]] = {
    "observe": _("updates the dashboard and verdicts"),
    "sweep": _("recovers interrupted work"),
    "flush": _("flushes caches to the database"),
    "perform": _("runs Django tasks"),
    "consume": _("handles a queue's messages"),
}
CELERY_QUEUE_STATES: Final[dict[str, tuple[Text, str, str, bool]]] = {
    "deserted": (_("No worker"), "bad", "bad", False),
    "left": (_("No worker"), "warning", "wait", False),
    "unknown": (_("Unknown"), "unknown", "unknown", False),
    "taken": (_("Has workers"), "ok", "ok", True),
    "unused": (_("Unused"), "ended", "idle", True),
}
VERDICTS: Final[dict[str, tuple[str, str]]] = {
    "HOLDS": ("ok", "ok"),
    "VIOLATED": ("bad", "bad"),
    "UNPROVEN": ("unknown", "unknown"),
    "CHECKING": ("checking", "busy"),
}
VERDICT_LABELS: Final[dict[str, Text]] = {
    "HOLDS": _("HOLDS"),
    "VIOLATED": _("VIOLATED"),
    "UNPROVEN": _("UNPROVEN"),
    "CHECKING": _("CHECKING"),
}
# health status → (label, icon, hue). It is unknown while a page receives no updates.
HEALTH_STATES: Final[dict[str, tuple[Text, str, str]]] = {
    "ok": (pgettext_lazy("health status", "OK"), "ok", "ok"),
    "degraded": (pgettext_lazy("health status", "Degraded"), "warning", "wait"),
    "down": (pgettext_lazy("health status", "Down"), "bad", "bad"),
    "unknown": (_("Unknown"), "unknown", "unknown"),
}


WINDOWS: Final[dict[str, Text]] = {
    "window_10ms": _("Up to 10 ms"),
    "window_100ms": _("Up to 100 ms"),
    "window_1s": _("Up to 1 s"),
    "window_10s": _("Up to 10 s"),
    "window_longer": _("Longer"),
}
"""Histogram labels for the time from a transaction's decision until all branches applied it.

The keys are columns of `RollUp`.
"""


def state_labels(states: Mapping[str, tuple[Text, str, str, bool]]) -> dict[str, Text]:
    """Return only the label of each state."""
    return {state: looks[0] for state, looks in states.items()}


def for_scripts() -> dict[str, Any]:
    """Return the display labels and icons that the dashboard's JavaScript needs, as JSON data."""
    return {
        "states": TRANSACTION_STATES,
        "locks": LOCK_STATES,
        "grants": GRANT_STATES,
        "queues": QUEUE_STATES,
        "messages": MESSAGE_STATES,
        "sweeps": BULK_OPERATION_STATES,
        "kinds": LOCK_KIND_ICONS,
        "counters": COUNTER_STATES,
        "changes": COUNTER_CHANGES,
        "caches": CACHE_STATES,
        "workers": WORKER_STATES,
        "taken": CELERY_QUEUE_STATES,
        "duties": PROCESS_DESCRIPTIONS,
        "verdicts": VERDICTS,
        "verdict_labels": VERDICT_LABELS,
        "health": HEALTH_STATES,
        "windows": list(WINDOWS.values()),
    }
