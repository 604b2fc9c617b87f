"""Serve the dashboard's styles, scripts, fonts and images from the dashboard's own URLs.

Every URL contains one digest of all files. Browsers can therefore cache the files forever, an
upgrade changes every URL, and relative URLs in stylesheets and modules need no rewriting.
"""

from __future__ import annotations

import hashlib
from collections.abc import Mapping
from dataclasses import dataclass
from functools import cache
from pathlib import Path, PurePosixPath
from typing import Final

from django.apps import apps
from django.conf import settings
from django.contrib.auth.decorators import login_not_required
from django.contrib.staticfiles import finders
from django.http import Http404, HttpRequest, HttpResponse
from django.templatetags.static import static
from django.urls import NoReverseMatch
from django.views.decorators.gzip import gzip_page
from django.views.decorators.http import require_safe

import coordination

from ..database import without_atomic_requests
from ..package import reverse_page, shipped_folder

CONTENT_TYPES: Final = {
    ".css": "text/css; charset=utf-8",
    ".js": "text/javascript; charset=utf-8",
    ".mjs": "text/javascript; charset=utf-8",
    ".svg": "image/svg+xml",
    ".woff2": "font/woff2",
}
ADMIN_FILES: Final = ("coordination/retry.js",)
"""The files of Concord's admin pages that the dashboard uses too."""
_ADMIN_FOLDER: Final = Path(coordination.__file__).with_name("static")
_FOREVER: Final = "public, max-age=31536000, immutable"


@dataclass(frozen=True, slots=True)
class AssetBundle:
    """The contents of the dashboard's static files, keyed by path, and one hash of them all."""

    files: Mapping[str, bytes]
    digest: str


@cache
def bundle() -> AssetBundle:
    """Return the content of all of the dashboard's static files, and one digest of them.

    The files are read only once, so the digest still matches the served content if they are later
    replaced on disk.
    """
    root = shipped_folder("static")
    paths = sorted(path for path in root.rglob("*") if path.suffix in CONTENT_TYPES)
    names = [path.relative_to(root).as_posix() for path in paths]
    files = {name: _read(name) for name in (*names, *ADMIN_FILES)}
    digest = hashlib.sha256()
    for name, content in files.items():
        digest.update(f"{name} {len(content)} ".encode() + content)
    return AssetBundle(files, digest.hexdigest()[:12])


def _read(name: str) -> bytes:
    """Read a static file, preferring the project's override to the file that Concord ships."""
    override = finders.find(name) if apps.is_installed("django.contrib.staticfiles") else None
    root = _ADMIN_FOLDER if name in ADMIN_FILES else shipped_folder("static")
    return Path(override or root / name).read_bytes()


def asset_url(name: str) -> str:
    """Return the URL of a file, given its static name such as `concord/css/base.css`."""
    try:
        return reverse_page("asset", bundle().digest, name)
    except NoReverseMatch:  # another page uses the styles, in a URLconf without the dashboard
        return static(name)


@without_atomic_requests
@login_not_required
@require_safe
@gzip_page
def asset(request: HttpRequest, digest: str, name: str) -> HttpResponse:
    """Serve a dashboard static file. No login is required, as the login page needs these files."""
    current = bundle()
    if name not in current.files:
        raise Http404("The dashboard has no such file.")
    # During a rolling upgrade, a page from another process may request another digest.
    is_immutable = digest == current.digest and not settings.DEBUG
    return HttpResponse(
        _read(name) if settings.DEBUG else current.files[name],
        content_type=CONTENT_TYPES[PurePosixPath(name).suffix],
        headers={"Cache-Control": _FOREVER if is_immutable else "no-store"},
    )
