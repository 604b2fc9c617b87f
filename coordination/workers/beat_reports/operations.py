"""What an operator can do about a beat."""

from coordination.base.admin.reasons import require_actor, require_reason
from coordination.security.audit.actions import Action
from coordination.security.audit.api import intervention
from coordination.security.audit.results import ONE_CHANGE, ONE_SKIPPED
from coordination.workers.beat_reports import repository
from coordination.workers.beat_reports.core.records import STOPPED_MS, BeatState


def dismiss_beat(beat_id: str, *, actor: str, reason: str) -> bool:
    """End the alarm of a beat that is gone for good, or whose failing entries were repaired.

    Return False if the beat is unknown or has no alarm. A beat that comes back is watched again,
    and an entry that fails again is reported again.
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
        if beat is not None and beat.state is BeatState.FAILING:
            record.before = {**record.before, "failing": list(beat.failing_entries)}
            repository.change_failures(beat.id, lambda _failures: {})
            is_dismissed = True
        else:
            is_dismissed = beat is not None and repository.delete(beat.id, idle_ms=STOPPED_MS)
        record.after = {"dismissed": int(is_dismissed)}
        record.counts = ONE_CHANGE if is_dismissed else ONE_SKIPPED
        return is_dismissed
