"""Keeps and guards the managers that a fenced or versioned model inherits from its other bases.

Django would let `VersionedModel.objects` hide a later base's `objects`, such as a `UserManager` or
a manager that filters by tenant. In the other order, that manager's writes would not be guarded.

Pickled querysets refer to `_new_queryset`, so neither it nor this module may be renamed.
"""

import copy
from functools import cache
from operator import attrgetter
from typing import Any

from django.core import checks
from django.db import models
from django.db.models.options import Options
from django.utils.datastructures import ImmutableList
from django.utils.functional import cached_property

from coordination.base.guarded_models.model import GuardedModel

type QuerySetClass = type[models.QuerySet[Any]]

_IMPLICIT = "_base_manager"
"""Django's name for the base manager of a model that has chosen none."""


class GuardedOptions(Options):  # type: ignore[type-arg]
    """The `_meta` of a fenced or versioned model, in which Concord's `objects` comes last."""

    guarded_queryset: QuerySetClass

    @cached_property
    def managers(self) -> Any:
        """The model's managers, in Django's order."""
        # A class that has every guard chose its manager itself, and the checks judge that.
        return ImmutableList(
            self._bind(manager, guard=_guards(base) != _guards(self.model))
            for base, manager in self._declared.values()
        )

    @cached_property
    def default_manager(self) -> Any:
        """The default manager, which a base after Concord's may have named too."""
        name = self.default_manager_name
        if not name and not self.local_managers and self.model.__bases__[0] in _guards(self.model):
            name = self._named_by_other_base("default_manager_name")
        return self.managers_map[name] if name else Options.default_manager.func(self)  # type: ignore[attr-defined]

    @cached_property
    def base_manager(self) -> Any:
        """The manager of related objects, which must not take on another base's filters unasked."""
        manager = Options.base_manager.func(self)  # type: ignore[attr-defined]
        is_replaced = manager.name == "objects" and not _guards(self._declared["objects"][0])
        if manager.name != _IMPLICIT and not is_replaced:
            return manager
        if name := self._named_by_other_base("base_manager_name"):
            return self.managers_map[name]
        implicit: Any = models.Manager()
        implicit.name = _IMPLICIT
        implicit.auto_created = True
        return self._bind(implicit, guard=True)

    @property
    def _declared(self) -> dict[str, tuple[type, Any]]:
        """Each manager by its name, with the class that declares it."""
        found: dict[str, tuple[type, Any]] = {}
        for base in sorted(_model_bases(self.model), key=_guards(self.model).__contains__):
            for manager in sorted(base._meta.local_managers, key=attrgetter("creation_counter")):
                found.setdefault(manager.name, (base, manager))
        return found

    def _named_by_other_base(self, option: str) -> str | None:
        others = (base for base in _model_bases(self.model) if not _guards(base))
        names = (getattr(base._meta, option) for base in others)
        return next(filter(None, names), None)

    def _bind(self, manager: Any, *, guard: bool) -> Any:
        bound = copy.copy(manager)
        bound.model = self.model
        if guard:
            bound.__class__ = _guarded_manager(manager.__class__, self.guarded_queryset)
        return bound


def guard_managers(model: Any, queryset: QuerySetClass) -> None:
    """Make the managers that `model` inherits use `queryset`, unless they use a subclass of it."""
    meta = model._meta
    if not issubclass(getattr(meta, "guarded_queryset", object), queryset):
        meta.__class__ = GuardedOptions
        meta.guarded_queryset = queryset
        meta._expire_cache()
        if meta.original_attrs.get("base_manager_name") not in (None, meta.base_manager.name):
            # Concord's `Meta` set it. In a migration, it could name a manager that is left out.
            del meta.original_attrs["base_manager_name"]


def unguarded_managers(
    model: Any,
    queryset: QuerySetClass,
    *,
    problem: str,
    id: str,  # noqa: A002 - as `checks.Error` calls it
) -> list[checks.CheckMessage]:
    """Return a system check error for each of the model's managers that does not use `queryset`.

    Such a manager would write without checking the fencing token or version. The base manager is
    checked too.

    Args:
        model: the model to check.
        queryset: the guarded queryset class.
        problem: what an unguarded manager does, such as "writes without a token".
        id: the check's id.
    """
    managers = {each.name: each for each in (*model._meta.managers, model._base_manager)}
    return [
        checks.Error(
            f"The manager {name!r} of {model._meta.label} {problem}.",
            hint=_hint(manager, getattr(model._meta, "guarded_queryset", queryset)),
            obj=model,
            id=id,
        )
        for name, manager in managers.items()
        if not isinstance(manager.get_queryset(), queryset)
    ]


def _hint(manager: Any, guard: QuerySetClass) -> str:
    own, name = type(manager.get_queryset()), guard.__name__
    if own is models.QuerySet:
        fix = (
            f"Combine both: `class Combined({type(manager).__name__}.from_queryset({name})): "
            f"pass`, and `{manager.name} = Combined()` in the model."
        )
    else:
        fix = f"Combine both: derive {own.__name__} from {name}."
    return f"{fix} Import {name} from {guard.__module__}."


def _model_bases(model: Any) -> list[Any]:
    return [base for base in model.__mro__ if "_meta" in vars(base)]


def _guards(model: type) -> set[type]:
    """Return those of `FencedModel` and `VersionedModel` that the class derives from."""
    return {base for base in model.__mro__ if GuardedModel in base.__bases__}


@cache
def _guarded_manager(original: Any, guard: QuerySetClass) -> type:
    class Guarded(original.from_queryset(guard)):  # type: ignore[misc]
        _queryset_class = original._queryset_class

        def get_queryset(self) -> Any:
            # The original may name a queryset class of its own here, so change the result.
            rows = super().get_queryset()
            if isinstance(rows, models.QuerySet) and not isinstance(rows, guard):
                rows.__class__ = _guarded_queryset(type(rows), guard)
            return rows

        # Migrations get the original, because their models are not guarded.

        def __eq__(self, other: Any) -> bool:
            return isinstance(other, original) and other._constructor_args == self._constructor_args

        __hash__ = original.__hash__

    Guarded.__module__ = original.__module__
    Guarded.__name__ = original.__name__
    return Guarded


@cache
def _guarded_queryset(original: QuerySetClass, guard: QuerySetClass) -> QuerySetClass:
    if issubclass(guard, original):
        return guard

    class Guarded(original, guard):  # type: ignore[misc, valid-type]
        def __reduce__(self) -> tuple[Any, ...]:
            return _new_queryset, (original, guard), self.__getstate__()

    Guarded.__name__ = original.__name__
    return Guarded


def _new_queryset(original: QuerySetClass, guard: QuerySetClass) -> models.QuerySet[Any]:
    return object.__new__(_guarded_queryset(original, guard))
