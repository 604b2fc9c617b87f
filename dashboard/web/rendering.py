"""Render the dashboard's templates.

The dashboard can be installed under two app names. As `dashboard`, it registers its templates and
tag libraries with the project's template engine. As `concord_dashboard`, it registers nothing, to
avoid clashes with the project's own names. It then renders with a copy of the project's engine,
which also finds the shipped templates under `concord_dashboard/`.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import lru_cache
from typing import Any, Final

from django.apps import apps
from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.http import HttpRequest, HttpResponse
from django.shortcuts import render
from django.template import Engine
from django.template.backends.django import get_installed_libraries
from django.template.context import make_context

from ..package import PACKAGE, shipped_folder

_LIBRARIES: Final = ("concord", "caching", "counting", "working")
_CONTEXT_PROCESSORS: Final = (
    "django.template.context_processors.request",
    "django.contrib.auth.context_processors.auth",
    "django.contrib.messages.context_processors.messages",
)


def template_name(name: str) -> str:
    """Return the full name of a template, such as `concord_dashboard/page.html` for `page.html`."""
    return f"{PACKAGE}/{name}"


def render_template(
    request: HttpRequest | None, name: str, context: Mapping[str, Any], *, status: int = 200
) -> HttpResponse:
    """Render one of the dashboard's templates, or the project's override of it."""
    if PACKAGE == "dashboard" and apps.is_installed(PACKAGE):
        return render(request, template_name(name), dict(context), status=status)
    # The development server does not reset this engine when an override is edited.
    extend = _extend_engine.__wrapped__ if settings.DEBUG else _extend_engine
    template = extend(_project_engine()).get_template(template_name(name))
    return HttpResponse(template.render(make_context(dict(context), request)), status=status)


def render_outage(context: Mapping[str, Any]) -> str:
    """Return the page that names an outage of the database."""
    return render_template(None, "outage.html", context).content.decode()


def _project_engine() -> Engine | None:
    try:
        return Engine.get_default()
    except ImproperlyConfigured:
        return None


@lru_cache(maxsize=1)
def _extend_engine(project: Engine | None) -> Engine:
    """Return a copy of the project's template engine that can render the dashboard.

    It adds the dashboard's templates, tag libraries and context processors.
    """
    base = project or Engine(libraries=get_installed_libraries())
    root = shipped_folder("templates") / "dashboard"
    shipped = {
        template_name(path.relative_to(root).as_posix()): path.read_text(encoding="utf-8")
        for path in root.rglob("*.html")
    }
    in_memory = ("django.template.loaders.locmem.Loader", shipped)
    loaders: list[Any] = [*base.loaders, ("django.template.loaders.cached.Loader", [in_memory])]
    return Engine(
        dirs=base.dirs,
        loaders=loaders,
        context_processors=list(dict.fromkeys((*base.context_processors, *_CONTEXT_PROCESSORS))),
        libraries=base.libraries | {name: f"{PACKAGE}.tags.{name}" for name in _LIBRARIES},
        builtins=base.builtins,
        debug=base.debug,
    )
