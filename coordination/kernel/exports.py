"""Lazy imports of the public API."""

import sys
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
        missing = f"module {exporter or package!r} has no attribute {name!r}"
        if name not in modules:
            raise AttributeError(missing)
        try:
            return getattr(import_module(f"{package}.{modules[name]}"), name)
        except Exception as error:
            # An import statement would replace an AttributeError with a bare "cannot import name".
            is_import = sys._getframe(1).f_code.co_name == "_handle_fromlist"
            if is_import or _is_app_ready():
                raise
            # Tools such as pickle probe every module for a name, and expect no other error.
            raise AttributeError(
                f"{missing} until Django is set up with 'coordination' in INSTALLED_APPS: {error}"
            ) from error

    return load


def listed_names(package: str) -> Callable[[], list[str]]:
    """Return a module `__dir__` that lists the lazy names only once all of them can be imported.

    Tools such as freezegun read every attribute that `dir()` lists, of every imported module.
    """

    def names() -> list[str]:
        namespace = vars(sys.modules[package])
        return sorted(namespace["__all__"] if _is_app_ready() else namespace)

    return names


def _is_app_ready() -> bool:
    registry = getattr(sys.modules.get("django.apps"), "apps", None)
    return registry is not None and registry.models_ready and registry.is_installed("coordination")
