"""The titles and result badges of actions on queue messages, such as "Purge 5 dead letters"."""

from __future__ import annotations

from typing import Final

from django.utils.translation import gettext_lazy as _
from django.utils.translation import ngettext

from coordination.queues.bulk.tables import BulkAction
from coordination.queues.selection import PickOutcome, SelectionPreview
from coordination.translatable import Text

from ..format.humanize import number

# outcome → (label, icon, hue)
OUTCOMES: Final[dict[str, tuple[Text, str, str]]] = {
    PickOutcome.GONE: (_("Not changed: no longer waiting in this queue"), "ended", "wait"),
    PickOutcome.FAILED: (_("Not changed: the action failed"), "bad", "bad"),
    PickOutcome.UNKNOWN: (_("Unknown: the store did not respond"), "unknown", "unknown"),
    PickOutcome.SKIPPED: (_("Not tried, because of the error"), "ended", "idle"),
}
DONE_LABELS: Final[dict[str, Text]] = {
    BulkAction.REDRIVE: _("Redriven"),
    BulkAction.MOVE: _("Moved"),
    BulkAction.PURGE: _("Purged"),
}


def action_label(verb: BulkAction, preview: SelectionPreview) -> str:
    """Return the title of a dialog and of its button, such as "Purge 5 dead letters"."""
    n = preview.count
    if preview.selection.dead_letters and preview.selection.ids:
        text = {
            "redrive": ngettext(
                "Redrive {count} selected dead letter", "Redrive {count} selected dead letters", n
            ),
            "move": ngettext(
                "Move {count} selected dead letter", "Move {count} selected dead letters", n
            ),
            "purge": ngettext(
                "Purge {count} selected dead letter", "Purge {count} selected dead letters", n
            ),
        }
    elif preview.selection.dead_letters:
        text = {
            "redrive": ngettext("Redrive {count} dead letter", "Redrive {count} dead letters", n),
            "move": ngettext("Move {count} dead letter", "Move {count} dead letters", n),
            "purge": ngettext("Purge {count} dead letter", "Purge {count} dead letters", n),
        }
    elif preview.selection.ids:
        text = {
            "move": ngettext("Move {count} selected message", "Move {count} selected messages", n),
            "purge": ngettext(
                "Purge {count} selected message", "Purge {count} selected messages", n
            ),
        }
    elif preview.has_delayed:
        text = {
            "move": ngettext("Move {count} waiting message", "Move {count} waiting messages", n),
            "purge": ngettext("Purge {count} waiting message", "Purge {count} waiting messages", n),
        }
    else:
        text = {
            "move": ngettext("Move {count} ready message", "Move {count} ready messages", n),
            "purge": ngettext("Purge {count} ready message", "Purge {count} ready messages", n),
        }
    return text[verb].format(count=number(n))
