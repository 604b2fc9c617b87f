"""Build the import map for the dashboard's JavaScript modules and the vendored libraries."""

from __future__ import annotations

from typing import Final
from urllib.parse import urljoin

from django.conf import settings

from .assets import ADMIN_FILES, asset_url, bundle

VENDORED: Final = {
    "preact": "vendor/preact-11.2.0/preact.mjs",
    "preact/hooks": "vendor/preact-11.2.0/hooks.mjs",
    "@preact/signals": "vendor/preact-signals-2.11.4/signals.mjs",
    "@preact/signals-core": "vendor/preact-signals-core-1.14.5/signals-core.mjs",
    "htm": "vendor/htm-3.1.1/htm.mjs",
    "uplot": "vendor/uplot-1.6.32/uPlot.esm.js",
}


def build_import_map() -> dict[str, dict[str, str]]:
    """Return the import map that points JavaScript imports to the dashboard's asset URLs.

    Vendored libraries are mapped by name. The dashboard's own modules are mapped by their static
    URL, for overridden templates that load a page's script with `{% static %}`.
    """
    scripts = [name for name in bundle().files if name.endswith(".js") and settings.STATIC_URL]
    modules = [name for name in scripts if name not in (*VENDORED.values(), *ADMIN_FILES)]
    ours = {urljoin(settings.STATIC_URL, name): asset_url(name) for name in modules}
    return {"imports": ours | {name: asset_url(path) for name, path in VENDORED.items()}}
