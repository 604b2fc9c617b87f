"""What models share whose rows are compared before they are written, by a token or a version."""

from typing import Any

from django.core import checks
from django.db import models

Assignment = tuple["models.Field[Any, Any]", Any, Any]
"""Field, model and value, as Django's `_update` takes them."""


def table_of(model: type[models.Model], field: str) -> type[models.Model]:
    """The model in whose table the field of `model` stands: a parent's, if it was inherited."""
    home: type[models.Model] = model._meta.get_field(field).model
    return home


def keeps(model: type[models.Model], field: str) -> bool:
    """Whether the field stands in this model's own table."""
    concrete = model._meta.concrete_model or model
    return any(each.name == field for each in concrete._meta.local_concrete_fields)


def unfiltered(base_qs: Any, using: str) -> models.QuerySet[Any]:
    """Return the rows for `_do_update`, without the conditions of the model's base manager.

    A plain QuerySet comes from the model's other guard, whose conditions must stay.
    """
    if type(base_qs) is models.QuerySet:
        return base_qs
    return models.QuerySet(base_qs.model, using=using)


def row_key(row: models.Model, home: type[models.Model]) -> Any:
    """Return the row's primary key in the table of `home`, as the database would return it."""
    return home._meta.pk.to_python(row._get_pk_val(home._meta))


def unguarded_managers(
    model: type[models.Model],
    queryset: type[models.QuerySet[Any]],
    *,
    fault: str,
    id: str,  # noqa: A002 - as `checks.Error` calls it
) -> list[checks.CheckMessage]:
    """An error for each manager of `model`, its base manager included, without `queryset`.

    Args:
        model: whose managers they are.
        queryset: the guarded one; beside it stands its manager, named alike.
        fault: what such a manager does, in words: "writes without a token".
        id: of the error.
    """
    each: list[Any] = [*model._meta.managers, model._base_manager]
    managers = {manager.name: manager for manager in each}
    guarded = queryset.__name__
    return [
        checks.Error(
            f"The manager {name!r} of {model._meta.label} {fault}.",
            hint=f"Make it with {guarded.removesuffix('QuerySet')}Manager or "
            f"{guarded}.as_manager() of {queryset.__module__}.",
            obj=model,
            id=id,
        )
        for name, manager in managers.items()
        if not isinstance(manager.get_queryset(), queryset)
    ]
