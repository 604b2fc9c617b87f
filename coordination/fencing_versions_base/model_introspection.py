"""Model helpers: find the table with the token or version column, and check a model's managers."""

from typing import Any

from django.core import checks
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


def unguarded_managers(
    model: type[models.Model],
    queryset: type[models.QuerySet[Any]],
    *,
    problem: str,
    id: str,  # noqa: A002 - as `checks.Error` calls it
) -> list[checks.CheckMessage]:
    """Return a system check error for each of the model's managers that does not use `queryset`.

    Such a manager would write without checking the fencing token or version. The base manager is
    checked too.

    Args:
        model: the model to check.
        queryset: the guarded queryset class. Its module has a manager with a matching name.
        problem: what an unguarded manager does, such as "writes without a token".
        id: the check's id.
    """
    each: list[Any] = [*model._meta.managers, model._base_manager]
    managers = {manager.name: manager for manager in each}
    guarded = queryset.__name__
    return [
        checks.Error(
            f"The manager {name!r} of {model._meta.label} {problem}.",
            hint=f"Make it with {guarded.removesuffix('QuerySet')}Manager or "
            f"{guarded}.as_manager() of {queryset.__module__}.",
            obj=model,
            id=id,
        )
        for name, manager in managers.items()
        if not isinstance(manager.get_queryset(), queryset)
    ]
