"""What an operator can do about a beat."""

from coordination.admin_base.reasons import require_actor, require_reason
from coordination.audit.actions import Action
from coordination.audit.api import intervention
from coordination.beats import repository
from coordination.beats.core.records import STOPPED_MS


def dismiss_beat(beat_id: str, *, actor: str, reason: str) -> bool:
    """Delete the record of a beat that is gone for good, which ends its alarm.

    Return False if the beat is unknown or running. A beat that comes back is watched again.
    Raises InvalidArgument for a malformed actor or reason.
    """
    with intervention(
        Action.DISMISS_BEAT, object="beat", name=beat_id, actor=actor, reason=reason
    ) as record:
        require_actor(actor)
        require_reason(reason)
        beat = next((each for each in repository.read_beats() if each.id == beat_id), None)
        if beat is not None:
            record.before = {"process": beat.process, "scheduler": beat.scheduler}
        is_dismissed = beat is not None and repository.delete(beat.id, idle_ms=STOPPED_MS)
        record.after = {"dismissed": int(is_dismissed)}
        return is_dismissed
