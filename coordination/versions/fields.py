"""Defines the `version` field with which a VersionedModel detects concurrent updates of a row."""

from typing import Any

from django.db import models
from django.db.models.query_utils import DeferredAttribute

from coordination.base.guarded_models import column_snapshots, last_read_state
from coordination.exceptions import ConflictError


class SubmittedVersion(int):
    """A version number that a client submitted with its update.

    A write compares this number with the row's current version to detect a conflict, and never
    stores it.
    """

    error: type[ConflictError] = ConflictError

    def require(self, model: type[models.Model], current: int) -> None:
        """Raise `self.error` if the submitted version differs from the row's version, `current`."""
        if current != self:
            raise self.error(
                f"The request is based on version {self}, but this {model._meta.verbose_name} is "
                f"at version {current}. Fetch it again and repeat the change.",
                reason=f"now at version {current}",
            )


class VersionAttribute(DeferredAttribute):
    """The descriptor of `instance.version`.

    It restores the old version if a save is rolled back.
    """

    def __get__(self, instance: Any, cls: Any = None) -> Any:
        if instance is None:
            return self
        last_read_state.apply_outcomes(instance)
        if last_read_state.VERSION in instance.__dict__:
            return instance.__dict__[last_read_state.VERSION]
        # A version that is loaded later than the other fields may be newer than they are.
        loaded_earlier = last_read_state.of(instance).snapshot or column_snapshots.of_instance(
            instance
        )
        version = super().__get__(instance, cls)
        last_read_state.of(instance).unconfirmed = loaded_earlier
        return version

    def __set__(self, instance: models.Model, value: Any) -> None:
        last_read_state.apply_outcomes(instance)
        if not isinstance(value, SubmittedVersion):
            instance.__dict__[last_read_state.VERSION] = value
        elif instance._state.adding:
            instance.__dict__[last_read_state.VERSION] = self.field.get_default()
        else:
            value.require(type(instance), self.__get__(instance))

    def __delete__(self, instance: models.Model) -> None:
        del instance.__dict__[last_read_state.VERSION]


class VersionField(models.PositiveBigIntegerField):
    """The version column.

    It is a subclass so that REST framework can map it to its own serializer field.
    """

    descriptor_class = VersionAttribute

    def deconstruct(self) -> Any:
        """Describe the field to migrations as a plain PositiveBigIntegerField.

        Models whose migrations already have such a column therefore need no new migration.
        """
        name, _, args, kwargs = super().deconstruct()
        return name, "django.db.models.PositiveBigIntegerField", args, kwargs
