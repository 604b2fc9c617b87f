"""Decides which saves of a fenced user need no token, because Django's own code makes them."""

from typing import Any

from django.db import models

from coordination.base.guarded_models import column_snapshots, last_read_state, user_saves
from coordination.fencing.client import lost_update_check
from coordination.fencing.client.token_check import FIELD

_AUTH_FIELDS = (user_saves.PASSWORD, user_saves.LAST_LOGIN)


def tokenless_options(row: Any, options: dict[str, Any]) -> dict[str, Any] | None:
    """Return the arguments of a `save()` that needs no token, or None if it needs one.

    With these arguments, the save can write nothing but a new user, a password or a last login.
    """
    if not user_saves.is_user(type(row)):
        return None
    if (names := options.get("update_fields")) is not None:
        names = list(names)
    elif row._state.adding and not options.get("force_update"):
        return options | {"force_insert": (models.Model,)}
    else:
        auto_now = (each for each in row._meta.concrete_fields if getattr(each, "auto_now", False))
        names = [*_changed_fields(row), *(each.name for each in auto_now)]
    is_allowed = user_saves.writes_only(row, names, _AUTH_FIELDS)
    return options | {"update_fields": names} if is_allowed else None


def _changed_fields(row: Any) -> list[str]:
    """Return the fields whose values are not known to be those that the instance read."""
    snapshot = last_read_state.of(row).snapshot
    guards = (FIELD, last_read_state.VERSION) if last_read_state.is_versioned(row) else (FIELD,)
    return [
        field.name
        for field in lost_update_check.written_fields(row)
        if not (field.primary_key or field.generated or field.name in guards)
        and not (
            field.attname in snapshot
            and column_snapshots.equal(snapshot[field.attname], row.__dict__[field.attname])
        )
    ]
