"""Token checks for deleting fenced rows, including rows that a cascade deletes.

Django sends `pre_delete` for each row inside the transaction that deletes it.
"""

from collections.abc import Collection, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any

from django.db import models
from django.db.models.signals import pre_delete

from coordination.base.guarded_models.model_introspection import table_of
from coordination.exceptions import InvalidArgument
from coordination.fencing.client.stale_write_reports import report_stale_writes
from coordination.fencing.client.token_check import FIELD, claim
from coordination.fencing.tokens import UNFENCED, Token, validate_token
from coordination.kernel.reprs import short_repr


class _Deletion:
    """The fencing token of a cascading delete, and the rows already checked against that token."""

    def __init__(self, token: Token) -> None:
        self.token = token
        self._claimed: set[tuple[type[models.Model], str, Any]] = set()

    def claim(self, model: type[models.Model], using: str, keys: Collection[Any]) -> None:
        fence = validate_token(self.token, what=f"deleting {model._meta.label}")
        token_model = table_of(model, FIELD)
        new = [key for key in keys if (token_model, using, key) not in self._claimed]
        if fence is not UNFENCED and new:
            with report_stale_writes(self.token):
                claim(model, using, new, fence)
            self._claimed.update((token_model, using, key) for key in new)


_current: ContextVar[_Deletion | None] = ContextVar("concord_deletion", default=None)


@contextmanager
def cascading(token: Token) -> Iterator[_Deletion]:
    """Allow the enclosed deletes to cascade to fenced rows, checking each against `token`.

    A delete raises StaleToken, and deletes nothing, if one of the rows has a newer token.
    """
    validate_token(token, what="cascading()")
    deletion = _Deletion(token)
    reset = _current.set(deletion)
    try:
        yield deletion
    finally:
        _current.reset(reset)


def cascade_token() -> Token | None:
    """Return the token of the enclosing `cascading` block, or None outside one."""
    deletion = _current.get()
    return None if deletion is None else deletion.token


def guard_deletes(sender: type[models.Model]) -> None:
    """Connect a `pre_delete` handler that checks the fencing token of each row of this model."""
    pre_delete.connect(_check_before_delete, sender=sender, dispatch_uid="coordination.fencing")


def _check_before_delete(
    sender: type[models.Model], instance: models.Model, using: str, **_: object
) -> None:
    deletion = _current.get()
    if deletion is None:
        raise InvalidArgument(
            f"{sender._meta.label} {short_repr(instance.pk)} is fenced and would be deleted "
            "without a token. Pass token= to its delete(), call .fenced(grant).delete() on the "
            "queryset, or wrap the delete of its parent in `with cascading(grant):`."
        )
    key = getattr(instance, table_of(sender, FIELD)._meta.pk.attname)
    deletion.claim(sender, using, [key])
