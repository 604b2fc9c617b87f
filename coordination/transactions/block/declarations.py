"""The functions that `@distributed_atomic` decorates, for the system checks."""

from coordination.kernel import callables

decorated: dict[str, tuple[str, ...]] = {}
"""The database aliases of each function, by its dotted name."""


def add(function: object, aliases: tuple[str, ...]) -> None:
    """Record a decorated function."""
    named = getattr(function, "view_class", None) or callables.named_layer(function)
    module = getattr(named, "__module__", "")
    name = f"{module}.{named.__qualname__}"
    if module == "django.utils.decorators":  # `method_decorator` passes a placeholder
        name = f"method_decorator(distributed_atomic({', '.join(map(repr, aliases))}))"
    decorated[name] = tuple(dict.fromkeys((*decorated.get(name, ()), *aliases)))
