"""The names of the states in the admin and the dashboard."""

from typing import Final

from django.utils.translation import pgettext_lazy

from coordination.celery_outbox.core.states import CeleryState
from coordination.celery_outbox.operator.shown_states import RETRYING, SCHEDULED, WAITING
from coordination.translatable import Text

STATE_LABELS: Final[dict[str, Text]] = {
    CeleryState.SAVED: pgettext_lazy("task status", "Saved"),
    CeleryState.SENT: pgettext_lazy("task status", "Sent"),
    CeleryState.RUNNING: pgettext_lazy("task status", "Running"),
    CeleryState.LOST: pgettext_lazy("task status", "Lost"),
    CeleryState.HELD: pgettext_lazy("task status", "Held"),
    CeleryState.RETRIED: pgettext_lazy("task status", "Retried"),
    CeleryState.POSTPONED: pgettext_lazy("task status", "Postponed"),
    CeleryState.FAILED: pgettext_lazy("task status", "Failed"),
    CeleryState.SUCCEEDED: pgettext_lazy("task status", "Succeeded"),
    CeleryState.IGNORED: pgettext_lazy("task status", "Ignored"),
    CeleryState.REVOKED: pgettext_lazy("task status", "Revoked"),
    CeleryState.EXPIRED: pgettext_lazy("task status", "Expired"),
    CeleryState.DISCARDED: pgettext_lazy("task status", "Discarded"),
    CeleryState.HANDED_OVER: pgettext_lazy("task status", "Handed over"),
}
FILTER_LABELS: Final[dict[str, Text]] = {
    WAITING: pgettext_lazy("task status", "Waiting"),
    SCHEDULED: pgettext_lazy("task status", "Scheduled"),
    RETRYING: pgettext_lazy("task status", "Retrying"),
    **STATE_LABELS,
}
"""The states that the lists show, and the stored ones, which their filters accept too."""
