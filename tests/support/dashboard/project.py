"""A project from `startproject` that has its own `dashboard` app and also mounts Concord's."""

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from django.conf import settings
from django.core.management import call_command

from config.servers.ports import free_port
from tests.support.dashboard.users import ROOT, Web

PROJECT_URLS = """
from django.contrib.auth.decorators import login_not_required
from django.http import HttpResponse
from django.urls import include

urlpatterns += [
    path("livez", login_not_required(lambda request: HttpResponse())),
    path("own/", include("{app}.urls")),
    path("ops/concord/", include("concord_dashboard.urls")),
]
"""
ASGI = """
import os
from concord_dashboard.asgi import with_dashboard
from django.core.asgi import get_asgi_application

os.environ.setdefault("DJANGO_SETTINGS_MODULE", "mysite.settings")
application = with_dashboard(get_asgi_application())
"""
# Each of these names also exists in Concord's dashboard.
OWN_APP = {
    "__init__.py": "",
    "urls.py": """
from django.shortcuts import render
from django.urls import path

app_name = "dashboard"
urlpatterns = [path("", render, {"template_name": "dashboard/overview.html"}, name="overview")]
""",
    "templates/dashboard/base.html": "<h1>Own page {% block body %}{% endblock %}</h1>",
    "templates/dashboard/overview.html": """{% extends "dashboard/base.html" %}{% load caching %}
{% block body %}{% icon %} {% url "dashboard:overview" %}{% endblock %}""",
    "templatetags/__init__.py": "",
    "templatetags/caching.py": """
from django import template

register = template.Library()
register.simple_tag(lambda: "with own tag", name="icon")
""",
}


def create_project(folder: Path, app: str, extra_settings: str = "") -> None:
    """Create the project on the test database. `app` is the import name of its own dashboard."""
    call_command("startproject", "mysite", str(folder))
    keys = ("ENGINE", "NAME", "USER", "PASSWORD", "HOST", "PORT")
    database = {key: settings.DATABASES["default"][key] for key in keys}
    additions = {
        "mysite/urls.py": PROJECT_URLS.format(app=app),
        "mysite/settings.py": f"""
INSTALLED_APPS += [{app!r}, "coordination", "concord_dashboard"]
COORDINATION = {{"NODE": "bank"}}
DATABASES = {{"default": {database!r}}}
SECRET_KEY = {settings.SECRET_KEY!r}
{extra_settings}
""",
        **{f"{app.replace('.', '/')}/{name}": text for name, text in OWN_APP.items()},
    }
    for name, text in additions.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        with (folder / name).open("a") as file:
            file.write(text)
    (folder / "mysite/asgi.py").write_text(ASGI)


def _environment() -> dict[str, str]:
    return {**os.environ, "PYTHONPATH": str(ROOT), "DJANGO_SETTINGS_MODULE": "mysite.settings"}


def check(folder: Path) -> str:
    """Return the output of `manage.py check`."""
    command = [sys.executable, "manage.py", "check"]
    done = subprocess.run(
        command, cwd=folder, env=_environment(), capture_output=True, text=True, check=False
    )
    return done.stdout + done.stderr


@contextmanager
def serve(folder: Path, server: str) -> Iterator[Web]:
    """Serve the project with "uvicorn" or "runserver"."""
    port = free_port()
    arguments = {
        "uvicorn": ("-m", "uvicorn", "mysite.asgi:application", "--port", str(port)),
        "runserver": ("manage.py", "runserver", "--noreload", str(port)),
    }[server]
    web = Web(port, _environment(), folder / "web.log", arguments=arguments, folder=folder)
    try:
        web.start()
        yield web
    finally:
        web.stop()
