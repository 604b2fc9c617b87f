"""Recognizes the saves that `django.contrib.auth` makes, which cannot retry or pass a token.

The time of the last login is bookkeeping: saving it conflicts with nothing, and other saves leave
it alone unless they change it. The upgrade of a password's hash gives way to any conflict.
"""

from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from functools import wraps
from typing import Any, NamedTuple

from django.contrib.auth import hashers
from django.contrib.auth.base_user import AbstractBaseUser
from django.db import models

from coordination.base.guarded_models import column_snapshots, last_read_state
from coordination.exceptions import ConflictError

LAST_LOGIN, PASSWORD = "last_login", "password"


class PasswordCheck(NamedTuple):
    """A running `check_password()`, which saves a new hash if the stored one is outdated."""

    user: Any
    stored_hash: str
    raw_password: str


_password_check: ContextVar[PasswordCheck | None] = ContextVar("concord_password", default=None)


def is_user(model: type) -> bool:
    """Return whether the class is a user model."""
    return issubclass(model, AbstractBaseUser)


def writes_only(row: Any, names: Collection[str] | None, allowed: Collection[str]) -> bool:
    """Return whether `names` has some of a user's fields `allowed`, and else only timestamps.

    An overridden `save()` may add such a timestamp to Django's `update_fields`.
    """
    if not names or not is_user(type(row)):
        return False
    others = set(names).difference(allowed)
    return len(others) < len(set(names)) and others <= timestamps(row)


def timestamps(row: models.Model) -> set[str]:
    """Return the names of the date fields that users cannot edit, such as those with `auto_now`."""
    fields = row._meta.concrete_fields
    return {
        each.name for each in fields if isinstance(each, models.DateField) and not each.editable
    }


def has_unchanged_last_login(user: Any) -> bool:
    """Return whether the instance still has the last login that it read or saved."""
    snapshot = last_read_state.of(user).snapshot
    if LAST_LOGIN not in snapshot or LAST_LOGIN not in user.__dict__:
        return False
    return column_snapshots.equal(snapshot[LAST_LOGIN], user.__dict__[LAST_LOGIN])


def remember_last_login(user: Any) -> None:
    """Record the last login that the instance has just read or saved."""
    if LAST_LOGIN in user.__dict__:
        baseline = last_read_state.of(user)
        baseline.snapshot = baseline.snapshot | {LAST_LOGIN: user.__dict__[LAST_LOGIN]}


def hash_upgrade(user: Any, update_fields: Collection[str] | None) -> PasswordCheck | None:
    """Return the password check, if this save is its upgrade of the hash."""
    check = _password_check.get()
    if check is None or check.user is not user or PASSWORD not in (update_fields or ()):
        return None
    return check


@contextmanager
def yielding_upgrade(user: Any, using: str, update_fields: Any) -> Iterator[None]:
    """Skip the block's save after a conflict, if it upgrades a hash. A later login tries again."""
    check = hash_upgrade(user, update_fields if isinstance(update_fields, Collection) else None)
    try:
        yield
    except ConflictError:
        if check is None:
            raise
        rows: models.QuerySet[Any] = models.QuerySet(type(user), using=using).filter(pk=user.pk)
        stored = rows.values_list(PASSWORD, flat=True).first()
        # The session is bound to the instance's hash. It must survive a concurrent login's upgrade,
        # but not a change of the password.
        is_current = stored is not None and hashers.check_password(check.raw_password, stored)
        user.password = stored if is_current else check.stored_hash
        baseline = last_read_state.of(user)
        if PASSWORD in baseline.snapshot:
            baseline.snapshot = baseline.snapshot | {PASSWORD: user.password}


def watch_password_checks(model: Any) -> None:
    """Wrap a user model's password checks, whichever of its bases defines them."""
    if is_user(model):
        model.add_to_class("check_password", _watched(model.check_password))
        model.add_to_class("acheck_password", _awatched(model.acheck_password))


def _watched(check: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(check)
    def check_password(user: Any, raw_password: str, *args: Any, **kwargs: Any) -> Any:
        with _password_check.set(PasswordCheck(user, user.password, raw_password)):
            return check(user, raw_password, *args, **kwargs)

    return check_password


def _awatched(check: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(check)
    async def acheck_password(user: Any, raw_password: str, *args: Any, **kwargs: Any) -> Any:
        with _password_check.set(PasswordCheck(user, user.password, raw_password)):
            return await check(user, raw_password, *args, **kwargs)

    return acheck_password
