"""Says on a task's page why its message was sent again, held, or ended without a run."""

from typing import Any, Final

from django.utils.translation import gettext_lazy as _

from coordination.celery_outbox.core.reasons import SweepReason
from coordination.celery_outbox.core.states import CeleryState
from coordination.translatable import Text

_SENT_AGAIN: Final[dict[str, Text]] = {
    SweepReason.DATA_LOST: _("Sent again, because the broker has lost its data or restarted."),
    SweepReason.WORKER_DIED: _(
        "Sent again, because a worker that may have had it has died or lost its connection."
    ),
    SweepReason.EVICTED: _("Sent again, because it vanished while Redis was evicting keys."),
    SweepReason.BROKER_HIDDEN: _(
        "Sent again, because it vanished from a broker that does not show its losses."
    ),
    SweepReason.DATABASE_AWAY: _("Sent again, because its run could not reach the database."),
    SweepReason.RETURNED: _(
        "Sent again, because it vanished after a worker had given it back or lost the database."
    ),
    SweepReason.OPERATOR: _("Sent again by an operator."),
}
_IN_STATE: Final[dict[str, dict[str, Text]]] = {
    CeleryState.HELD: {
        SweepReason.NO_EVIDENCE: _(
            "Held, because it vanished from its queue, and neither the broker nor a worker has "
            "failed."
        ),
        SweepReason.TOO_MANY: _(
            "Held, because more tasks have vanished from its queue than a failure accounts for."
        ),
        SweepReason.OTHER_BROKER: _(
            "Held, because it was made for another broker, which no sweeper watches."
        ),
        SweepReason.UNCONFIRMED: _(
            "Held, because the broker may already have it, and a second copy would run too."
        ),
        SweepReason.REFUSED: _("Held, because the broker refuses this message."),
        SweepReason.PARTLY_REFUSED: _(
            "Held, because a full queue has refused it, and other queues may already have it."
        ),
    },
    CeleryState.DISCARDED: {
        SweepReason.PURGED: _("Discarded, because Celery has purged its queue."),
        SweepReason.QUEUE_LIMIT: _(
            "Discarded, because it vanished from a queue that the app has told to drop messages."
        ),
    },
    CeleryState.HANDED_OVER: {
        SweepReason.OWN_STRATEGY: _(
            "Handed over, because its task has its own Strategy, which records no runs."
        ),
    },
}
SECRETS_DELETED: Final = _(
    "This task cannot be sent again. Its call had a secret, which REDACT or argsrepr hides, and "
    "that was deleted when the task ended. Call the task again from your code. To keep such tasks "
    "in future, set ENCRYPTION in COORDINATION."
)
_REPUBLISHED: Final = _("Sent again, because its first publish was not recorded.")


def explain(row: Any) -> Text | None:
    """Return the sentence for a row of `concord_celery_message`, if it needs one."""
    if text := _SENT_AGAIN.get(row.reason) or _IN_STATE.get(row.state, {}).get(row.reason):
        return text
    is_republished = row.sends > 1 and not (row.reason or row.losses or row.crashes)
    return _REPUBLISHED if is_republished else None
