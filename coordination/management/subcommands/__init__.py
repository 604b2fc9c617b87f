"""The subcommands of `manage.py concord`, one in each module."""

import pkgutil
from importlib import import_module
from types import ModuleType


def subcommand_names() -> list[str]:
    """Return the subcommands' names on the command line."""
    return sorted(module.name.replace("_", "-") for module in pkgutil.iter_modules(__path__))


def load_subcommand(name: str) -> ModuleType:
    """Import a subcommand's module."""
    return import_module(f"{__name__}.{name.replace('-', '_')}")
