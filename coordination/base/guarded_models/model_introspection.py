"""Model helpers: find the table with the token or version column."""

from typing import Any

from django.db import models

Assignment = tuple["models.Field[Any, Any]", Any, Any]
"""One column to write, as the `(field, model, value)` tuple that `QuerySet._update` takes."""


def table_of(model: type[models.Model], field: str) -> type[models.Model]:
    """Return the model whose table holds the field. With inheritance, that may be a parent."""
    owner: type[models.Model] = model._meta.get_field(field).model
    return owner


def has_column(model: type[models.Model], field: str) -> bool:
    """Return whether the field is in this model's own table."""
    concrete = model._meta.concrete_model or model
    return any(each.name == field for each in concrete._meta.local_concrete_fields)


def unfiltered(base_qs: Any, using: str) -> models.QuerySet[Any]:
    """Return the queryset for Django's `_do_update`, without the base manager's filters.

    If a model inherits from both FencedModel and VersionedModel, the first class filters on the
    fencing token or version, and passes its queryset to the second. That filter must stay. Such a
    queryset is recognized by its type (`QuerySet` itself, not a subclass) and returned unchanged.
    """
    if type(base_qs) is models.QuerySet:
        return base_qs
    return models.QuerySet(base_qs.model, using=using)


def row_key(row: models.Model, owner: type[models.Model]) -> Any:
    """Return the instance's primary key in the table of the model `owner`.

    The key is converted to the Python type that the database would return.
    """
    return owner._meta.pk.to_python(getattr(row, owner._meta.pk.attname))
