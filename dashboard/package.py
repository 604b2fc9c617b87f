"""Builds the dashboard's URL names and URLs, and locates its static files and templates.

Also provides the name under which the dashboard package was imported.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

from django.urls import reverse

PACKAGE: Final = __name__.partition(".")[0]
"""The name under which this package was imported: `dashboard` or `concord_dashboard`.

The name is also the URL namespace and the folder of the templates.
"""


def route_name(page: str) -> str:
    """Return the namespaced URL name of a page or action."""
    return f"{PACKAGE}:{page}"


def reverse_page(page: str, *args: str) -> str:
    """Return the URL of a page or action."""
    return reverse(route_name(page), args=args)


def shipped_folder(name: str) -> Path:
    """Return the path of the dashboard's `static` or `templates` folder, as selected by `name`.

    The folder is inside the package when installed from a wheel, and next to the package in a
    source checkout.
    """
    package = Path(__file__).resolve().parent
    return package / name if (package / name).is_dir() else package.parent / name
