"""The manager of a model whose writes check both a lock's fencing token and the row's version."""

from django.db import models

from coordination.fencing.queryset import FencedQuerySet
from coordination.versions.queryset import VersionedQuerySet


class FencedVersionedQuerySet[M: models.Model](FencedQuerySet[M], VersionedQuerySet[M]):  # type: ignore[override]
    """A queryset whose writes need a fencing token and also increment the row's version."""


FencedVersionedManager = models.Manager.from_queryset(FencedVersionedQuerySet)
