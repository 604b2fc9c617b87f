"""The field `version` of a VersionedModel."""

from typing import Any

from django.db import models
from django.db.models.query_utils import DeferredAttribute

from coordination.exceptions import ConflictError
from coordination.guards import baselines, snapshots


class SubmittedVersion(int):
    """A version that a client sent. A write compares it with the row's and never stores it."""

    error: type[ConflictError] = ConflictError

    def require(self, model: type[models.Model], current: int) -> None:
        """Raise `error` unless the row's current version is this one."""
        if current != self:
            raise self.error(
                f"The request is based on version {self}, but this {model._meta.verbose_name} is "
                f"at version {current}. Fetch it again and repeat the change.",
                reason=f"now at version {current}",
            )


class VersionAttribute(DeferredAttribute):
    """`instance.version`, which goes back when the save that advanced it is rolled back."""

    def __get__(self, instance: Any, cls: Any = None) -> Any:
        if instance is None:
            return self
        baselines.apply_outcomes(instance)
        if baselines.VERSION in instance.__dict__:
            return instance.__dict__[baselines.VERSION]
        # A version that is loaded later than the other fields may be newer than they are.
        loaded_earlier = baselines.of(instance).snapshot or snapshots.of_instance(instance)
        version = super().__get__(instance, cls)
        baselines.of(instance).unconfirmed = loaded_earlier
        return version

    def __set__(self, instance: models.Model, value: Any) -> None:
        baselines.apply_outcomes(instance)
        if not isinstance(value, SubmittedVersion):
            instance.__dict__[baselines.VERSION] = value
        elif instance._state.adding:
            instance.__dict__[baselines.VERSION] = self.field.get_default()
        else:
            value.require(type(instance), self.__get__(instance))

    def __delete__(self, instance: models.Model) -> None:
        del instance.__dict__[baselines.VERSION]


class VersionField(models.PositiveBigIntegerField):  # type: ignore[type-arg]
    """A PositiveBigIntegerField that REST framework can tell from other integers."""

    descriptor_class = VersionAttribute

    def deconstruct(self) -> Any:
        """Describe it as the plain field, so that no model needs a migration for it."""
        name, _, args, kwargs = super().deconstruct()
        return name, "django.db.models.PositiveBigIntegerField", args, kwargs
