"""Detects whether another writer changed a `VersionedModel` row since its cached value was read.

Other writers increase a row's version by 1, and flushes increase it by `FLUSH_VERSION_STEP`. The
difference between two versions, modulo that step, is therefore the number of writes by others.
"""

from collections.abc import Mapping
from typing import Any, Final

from django.db import models

from coordination.exceptions import ConflictError
from coordination.kernel.reprs import short_repr

VERSION_FIELD: Final = "version"
FLUSH_VERSION_STEP: Final = 2**20


def is_versioned(model: type[models.Model]) -> bool:
    """Return whether the model is a VersionedModel."""
    # Imported here because caches can be used before the models are loaded.
    from coordination.versions.model import VersionedModel

    return issubclass(model, VersionedModel)


def check_row_versions(
    rows: models.QuerySet[Any], unique: str, read_versions: Mapping[Any, int]
) -> None:
    """Lock the rows until the commit, and check that no other writer has changed them.

    `read_versions` maps each row's value of the field `unique` to the version that the row had when
    it was read into the cache. Raises ConflictError if a row has since been deleted, or changed by
    anything other than a cache flush.
    """
    matching = rows.filter(**{f"{unique}__in": list(read_versions)}).order_by(unique)
    current_versions = dict(matching.select_for_update().values_list(unique, VERSION_FIELD))
    for key, version in read_versions.items():
        current = current_versions.get(key)
        if current is None or (current - version) % FLUSH_VERSION_STEP:
            row = f"{rows.model._meta.label} {short_repr(key)}"
            cause = "deleted" if current is None else "changed by others"
            raise ConflictError(
                f"{row} was {cause} after the cached value was read from it.",
                name=row,
                store=rows.db,
                reason=cause,
            )
