"""Helpers for the public API: lazy imports, and aliases for renamed attributes."""

from collections.abc import Callable, Mapping
from importlib import import_module
from typing import Any


def lazy_exports(
    package: str, modules: Mapping[str, str], *, exporter: str = ""
) -> Callable[[str], Any]:
    """Return a module `__getattr__` (PEP 562) that imports each public name on first use.

    Django imports a package while it loads apps and models, when most of the API cannot be
    imported yet. `modules` maps each name to its module, relative to `package`. `exporter` names
    the module that gets the function, if that is not the package itself.
    """

    def load(name: str) -> Any:
        if name not in modules:
            raise AttributeError(f"module {exporter or package!r} has no attribute {name!r}")
        return getattr(import_module(f"{package}.{modules[name]}"), name)

    return load


def link_former_names(cls: type, former_names: Mapping[str, str]) -> None:
    """Let a subclass override a renamed class attribute under either its old or its new name.

    If the subclass overrides either name, the other name gets the same value. Call this from
    `__init_subclass__`. `former_names` maps each current name to the former one.
    """
    for current, former in former_names.items():
        nearest = next(each for each in map(vars, cls.__mro__) if current in each or former in each)
        if current not in nearest:
            setattr(cls, current, nearest[former])
        elif former not in nearest:
            setattr(cls, former, nearest[current])
