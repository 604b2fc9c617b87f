"""The manager of a model whose writes check both a lock's fencing token and the row's version."""

from django.db import models

from coordination.fencing.queryset import FencedManager, FencedQuerySet
from coordination.versions.queryset import VersionedManager, VersionedQuerySet


class FencedVersionedQuerySet[M: models.Model](FencedQuerySet[M], VersionedQuerySet[M]):  # type: ignore[override]
    """A queryset whose writes need a fencing token and also increment the row's version."""


FencedVersionedManager = models.Manager.from_queryset(FencedVersionedQuerySet)


def combine_managers(model: type[models.Model]) -> None:
    """Give a fenced and versioned model an `objects` manager that checks both token and version.

    A custom `objects` manager is left in place.
    """
    inherited = model._meta.managers_map.get("objects")
    is_own = any(manager.name == "objects" for manager in model._meta.local_managers)
    if not is_own and type(inherited) in (FencedManager, VersionedManager):
        model.add_to_class("objects", FencedVersionedManager())
