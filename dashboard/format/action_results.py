"""The label, icon and colour with which pages show the result of an operator action."""

from typing import Final

from django.contrib import messages

from coordination.base.admin.audit_labels import RESULT_LABELS
from coordination.security.audit.actions import EntryStatus
from coordination.translatable import Text

# status → (icon, hue)
_BADGES: Final[dict[str, tuple[str, str]]] = {
    EntryStatus.DONE: ("ok", "ok"),
    EntryStatus.PARTLY_DONE: ("warning", "wait"),
    EntryStatus.NOTHING_TO_DO: ("ended", "idle"),
    EntryStatus.REFUSED: ("fence", "wait"),
    EntryStatus.FAILED: ("bad", "bad"),
    EntryStatus.IMPORTED: ("ended", "idle"),
}
# level of a message → (icon, hue)
_NOTES: Final = {
    messages.SUCCESS: ("ok", "ok"),
    messages.WARNING: ("warning", "wait"),
    messages.ERROR: ("bad", "bad"),
}


def result_badge(status: str) -> dict[str, Text]:
    """Return the label, icon and colour of the badge for an action's status."""
    icon, hue = _BADGES.get(status, ("unknown", "unknown"))
    return {"label": RESULT_LABELS.get(status, status), "icon": icon, "hue": hue}


def note_style(level: int) -> dict[str, str]:
    """Return the icon and colour of a message. Its tag would depend on the site's MESSAGE_TAGS."""
    icon, hue = _NOTES.get(level, ("info", "idle"))
    return {"icon": icon, "hue": hue}
