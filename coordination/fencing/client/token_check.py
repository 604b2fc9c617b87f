"""The token check: one UPDATE that changes a row only if the row has no newer token.

Under READ COMMITTED, PostgreSQL makes a writer wait for a concurrent transaction and then compares
with what it committed, so there is no race between comparing and writing. Under REPEATABLE READ the
same UPDATE fails with a serialization error, and also writes nothing.
"""

from collections.abc import Callable, Collection, Sequence
from typing import Any

from django.db import models
from django.db.models import F, QuerySet, Value
from django.db.models.functions import Greatest

from coordination.base.guarded_models.model_introspection import Assignment, table_of
from coordination.exceptions import ConflictError, StaleToken
from coordination.fencing.tokens import Fence, Way
from coordination.kernel.reprs import short_repr

FIELD = "fence_token"
TRIES = 3

Update = Callable[[QuerySet[Any], Sequence[Assignment]], Any]
"""A function that runs the UPDATE for one row, as Django's `Model._do_update` does.

It takes a queryset that is filtered to the row, and the column values to write.
"""


def write(
    rows: QuerySet[Any], pk: Any, values: Sequence[Assignment], fence: Fence, update: Update
) -> Any:
    """Write `values` and the fencing token `fence` to a row, unless the row has a newer token.

    `update` is the function that runs the UPDATE. Return its result, which is false if the row does
    not exist. With UNFENCED or RAW (`loaddata`), no token is checked.

    Raises StaleToken if the row has a newer token, and ConflictError if the UPDATE repeatedly
    changes nothing for another reason.
    """
    model, using = rows.model, rows.db
    others = [each for each in values if each[0].name != FIELD]
    if fence is Way.UNFENCED:
        return update(rows, others)
    if fence is Way.RAW:
        # A fixture's token may be older than the row's, and a token must never decrease.
        raised = [
            (each[0], None, Greatest(F(FIELD), Value(each[2] or 0)))
            for each in values
            if each[0].name == FIELD
        ]
        return update(rows, [*others, *raised])
    for _ in range(TRIES):
        if written := try_write(rows, values, fence, update):
            return written
        current_token = rows.filter(pk=pk).values_list(FIELD, flat=True).first()
        if current_token is None:
            return None
        if current_token > fence:
            raise stale_token_error(model, using, pk, fence=fence, current_token=current_token)
    raise ConflictError(
        f"{_row_label(model, pk)} was not written: the UPDATE changed no row, although the row "
        "exists and the fencing token is not stale. Check whether a database trigger skips the "
        "update.",
        name=_row_label(model, pk),
        store=using,
    )


def try_write(rows: QuerySet[Any], values: Sequence[Assignment], fence: int, update: Update) -> Any:
    """Write `values` and the fencing token in one UPDATE, unless the row has a newer token."""
    others = [each for each in values if each[0].name != FIELD]
    token = (rows.model._meta.get_field(FIELD), None, fence)
    return update(rows.filter(**{f"{FIELD}__lte": fence}), [*others, token])


def claim(model: type[models.Model], using: str, keys: Collection[Any], fence: int) -> None:
    """Write the fencing token to the rows with these keys, which locks them until the commit.

    Deleted rows are skipped. Raises StaleToken if any row has a newer token; the caller must then
    roll back its atomic block.
    """
    token_model = table_of(model, FIELD)
    rows: QuerySet[Any] = QuerySet(token_model, using=using).filter(pk__in=keys)
    claimed = rows.filter(**{f"{FIELD}__lte": fence}).update(**{FIELD: fence})
    if claimed == len(keys):
        return
    newer = rows.filter(**{f"{FIELD}__gt": fence}).values_list("pk", FIELD).first()
    if newer is not None:
        raise stale_token_error(model, using, newer[0], fence=fence, current_token=newer[1])


def stale_token_error(
    model: type[models.Model], using: str, pk: Any, *, fence: int, current_token: int
) -> StaleToken:
    """Return the StaleToken error for a write with `fence` to a row that has a newer token."""
    return StaleToken(
        f"{_row_label(model, pk)} was written with token {current_token}, so the older "
        f"token {fence} is "
        "stale. Acquire the lock again before writing.",
        name=_row_label(model, pk),
        store=using,
        reason=f"token {fence} is older than {current_token}",
        token=fence,
        newer=current_token,
    )


def deleted_row_error(model: type[models.Model], using: str, pk: Any) -> ConflictError:
    """Return the error for a row that was deleted after it was read."""
    return ConflictError(
        f"{_row_label(model, pk)} was deleted after it was read; nothing was written.",
        name=_row_label(model, pk),
        store=using,
        reason="deleted",
    )


def _row_label(model: type[models.Model], pk: Any) -> str:
    return f"{model._meta.label} {short_repr(pk)}"
