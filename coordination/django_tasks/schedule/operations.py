"""Pauses and resumes schedules, and records that in the audit log."""

from coordination.connections.django_db.deadlines import translate_connection_errors
from coordination.django_tasks.configured_backends import task_backends
from coordination.exceptions import InvalidArgument
from coordination.kernel.reprs import short_repr
from coordination.security.audit.actions import Action
from coordination.security.audit.api import intervention, system_user
from coordination.security.audit.results import ActionCounts


def pause_schedule(name: str, *, actor: str = "", reason: str = "") -> bool:
    """Stop enqueuing a periodic task until it is resumed. Return False if it was already paused.

    The pause survives deploys. A run that is already enqueued still starts.

    Args:
        name: the task's dotted path. Add the name of a named schedule: "shop.tasks.sync:eu".
        actor: the operator, for the audit log. The default is the operating system's user.
        reason: the reason, for the audit log.

    Raises InvalidArgument, NotPermitted, StoreUnavailable or OutcomeUnknown.
    """
    return _change(Action.PAUSE_SCHEDULE, name, actor=actor, reason=reason)


def resume_schedule(name: str, *, actor: str = "", reason: str = "") -> bool:
    """Let a paused schedule run again at its next time. Return False if it was not paused.

    No run is made up. The arguments and errors are those of `pause_schedule`.
    """
    return _change(Action.RESUME_SCHEDULE, name, actor=actor, reason=reason)


def _change(action: Action, name: object, *, actor: str, reason: str) -> bool:
    with intervention(
        action, object="schedule", name=name, actor=actor or system_user(), reason=reason
    ) as entry:
        if not isinstance(name, str):
            raise InvalidArgument(
                f"name must be a str, not {short_repr(name)}. Pass the task's `module_path`."
            )
        if not task_backends(strict=True).usable:
            raise InvalidArgument(
                f"{short_repr(name)} has no schedule, because no task backend uses Concord. Add "
                "coordination.django_tasks.QueueBackend to TASKS."
            )
        from coordination.django_tasks.schedule import repository, status  # need the framework

        periodic, using = status.find(name)
        is_paused = action is Action.PAUSE_SCHEDULE
        with translate_connection_errors(using):
            changed = repository.set_paused(periodic, is_paused=is_paused, using=using)
        entry.after = {"paused": is_paused, "changed": changed}
        entry.counts = ActionCounts(changed=int(changed))
    return changed
