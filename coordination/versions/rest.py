"""Versioned rows in Django REST framework: a request with a stale `version` gets HTTP 409."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from django.core.exceptions import ImproperlyConfigured

from coordination.base.guarded_models.last_read_state import is_versioned
from coordination.exceptions import ConflictError
from coordination.optional_packages import REST_FRAMEWORK
from coordination.versions.client.version_check import FIELD
from coordination.versions.fields import SubmittedVersion, VersionField

with REST_FRAMEWORK.needed_by("coordination.versions.rest"):
    from rest_framework import exceptions, serializers, status
    from rest_framework.fields import SkipField

    from coordination.versions import rest_framework_patches


_Integer: Any = getattr(serializers, "BigIntegerField", serializers.IntegerField)
"""REST framework's field class for a big integer. Older releases have only IntegerField."""


class VersionConflict(exceptions.APIException, ConflictError):
    """The row was changed after the client read it. REST framework answers with HTTP 409."""

    status_code = status.HTTP_409_CONFLICT
    default_code = "conflict"

    def __init__(self, message: str | None = None, **details: Any) -> None:
        ConflictError.__init__(self, message, **details)
        exceptions.APIException.__init__(self, message)


class _RequestVersion(SubmittedVersion):
    error = VersionConflict


class VersionSerializerField(_Integer):
    """The serializer field for a model's `version`, which every ModelSerializer uses.

    A submitted version is never stored. Validation compares it with the instance's version, and
    `save()` then compares the instance's version with the row's.
    """

    def __init__(self, **kwargs: Any) -> None:
        # The column is not editable, and a read-only field would never see the submitted value.
        super().__init__(**kwargs | {"read_only": False, "required": False})

    def run_validation(self, data: Any = serializers.empty) -> Any:
        """Raise VersionConflict if the submitted version is not the instance's."""
        if self.root.instance is None and self.parent.instance is None:  # rows are being created
            raise SkipField
        if data in (serializers.empty, None, ""):
            if isinstance(self.parent, VersionedSerializerMixin) and self._updates_row():
                self.fail("required")
            raise SkipField
        version = _RequestVersion(super().run_validation(data))
        if not self._updates_row():
            return version  # nested, or many=True: the project's own update() finds the instance
        version.require(type(self.parent.instance), self.parent.instance.version)
        raise SkipField

    def _updates_row(self) -> bool:
        return is_versioned(self.parent.instance)


class VersionedSerializerMixin:
    """A `ModelSerializer` mixin that includes `version` in responses and requires it in updates.

    List it before `ModelSerializer`. An update with a stale version gets HTTP 409, even if the row
    changes after validation.
    """

    def get_fields(self) -> dict[str, Any]:
        """Return the serializer's fields, with the version even if `Meta.fields` leaves it out."""
        own: Any = super()
        model = self.Meta.model  # type: ignore[attr-defined]
        if not is_versioned(model):
            raise ImproperlyConfigured(
                f"{type(self).__name__} uses VersionedSerializerMixin, but {model._meta.label} has "
                "no version. Make the model a subclass of VersionedModel, or remove the mixin."
            )
        fields: dict[str, Any] = own.get_fields()
        if not any(isinstance(field, VersionSerializerField) for field in fields.values()):
            fields[FIELD] = VersionSerializerField()
        return fields

    def update(self, instance: Any, validated_data: dict[str, Any]) -> Any:
        """Update the instance. Raises VersionConflict instead of ConflictError."""
        own: Any = super()
        with _as_http_conflict():
            return own.update(instance, validated_data)

    def save(self, **kwargs: Any) -> Any:
        """Save the instance. Raises VersionConflict (HTTP 409) if the row has changed.

        That also covers an overridden `update()`.
        """
        own: Any = super()
        with _as_http_conflict():
            return own.save(**kwargs)


@contextmanager
def _as_http_conflict() -> Iterator[None]:
    try:
        yield
    except VersionConflict:
        raise
    except ConflictError as error:
        raise VersionConflict(
            str(error), name=error.name, store=error.store, reason=error.reason
        ) from error


def register() -> None:
    """Register `VersionSerializerField` as every ModelSerializer's field for a `VersionField`."""
    rest_framework_patches.map_model_field(VersionField, VersionSerializerField)
