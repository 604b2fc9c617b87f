"""Whether others have changed a row of a VersionedModel since a cached value was read from it.

Others move the version of a row by 1, and flushes by `STEP`. So of two versions the difference,
modulo `STEP`, tells how often others have written in between, whatever was flushed meanwhile.
"""

from collections.abc import Mapping
from typing import Any, Final

from django.db import models

from coordination.exceptions import ConflictError
from coordination.kernel.reprs import short_repr

FIELD: Final = "version"
STEP: Final = 2**20


def is_versioned(model: type[models.Model]) -> bool:
    """Whether the model is a VersionedModel."""
    # Caches may be used before the models are there.
    from coordination.versions.model import VersionedModel

    return issubclass(model, VersionedModel)


def refuse_overtaken(rows: "models.QuerySet[Any]", unique: str, read: Mapping[Any, int]) -> None:
    """Lock rows until the commit; of each the version is given that was read.

    Raises ConflictError where others have changed or deleted one since.
    """
    there = rows.filter(**{f"{unique}__in": list(read)}).order_by(unique)
    standing = dict(there.select_for_update().values_list(unique, FIELD))
    for key, version in read.items():
        now = standing.get(key)
        if now is None or (now - version) % STEP:
            row = f"{rows.model._meta.label} {short_repr(key)}"
            what = "deleted" if now is None else "changed by others"
            raise ConflictError(
                f"{row} was {what} after the cached value was read from it.",
                name=row,
                store=rows.db,
                reason=what,
            )
