"""The table of interruptions. tests/interruptions/README.md explains how to add a row."""

from importlib import import_module
from pkgutil import iter_modules

ROWS = [
    row for each in iter_modules(__path__) for row in import_module(f"{__name__}.{each.name}").ROWS
]
