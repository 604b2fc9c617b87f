"""Chooses the Celery app of this process: the project's own, or one built from Django's settings.

The rest of Concord uses `celery.current_app`, which this module sets up.
"""

import os
from importlib import import_module
from importlib.util import find_spec
from typing import Any, Final

from celery import Celery, _state, current_app
from django.apps import apps
from django.conf import settings

from coordination.base.celery_api import default_routes
from coordination.connections.celery import compat as celery_compat
from coordination.kernel.urls import is_well_formed

NO_BROKER: Final = "no Celery broker is configured (CELERY_BROKER_URL)"
_NAME: Final = "coordination"
_SERVER_SCHEMES: Final = ("amqp", "pyamqp", "redis", "sentinel")
_CELERYS_FALLBACK: Final = "default"
"""The name of the app that Celery creates if there is none. It ignores Django's settings."""

_DEFAULTS: Final = {
    "broker_connection_timeout": 5,
    "task_publish_retry_policy": {"max_retries": 1, "interval_start": 0, "interval_max": 0.1},
    # Remote control would let any client of the broker stop the workers.
    "worker_enable_remote_control": False,
}
# No `visibility_timeout`: a worker applies its own to the messages of every project on the broker.
_REDIS_TRANSPORT: Final = {
    "socket_connect_timeout": 5,
    "socket_timeout": 5,
    "socket_keepalive": True,
}

_later_app: Any = None
"""The project's current app, if it was created when another was already the default."""


def install() -> None:
    """Add Concord's routes to the project's Celery app, or create an app if there is none.

    This reads no Celery configuration and opens no connection.
    """
    state: Any = _state
    app = state._tls.current_app or state.default_app
    if (app is None or app.main == _CELERYS_FALLBACK) and _is_configured_by_django():
        app = _create()
    if app is not None:
        adopt(app)


def adopt(app: Any) -> None:
    """Add Concord's task routes to a Celery app, and make it the default app of all threads.

    If another app of the project is already the default, that app stays the default unless it
    turns out to have no broker (see `_prefer_app_with_broker`).
    """
    global _later_app  # noqa: PLW0603 - like Celery's default app, it belongs to the process
    state: Any = _state
    if state.default_app is None or not _is_projects(state.default_app):
        app.set_default()
    elif app is not state.default_app:
        _later_app = app
    default_routes.install(app)


def adopt_if_current(app: Any) -> None:
    """Add Concord's routes to a new Celery app, and make it the default app (see `adopt`).

    An app with `set_as_current=False` is skipped, because it is only a client of another broker.
    """
    if app.set_as_current:
        adopt(app)


def import_projects_app() -> None:
    """Import the `celery.py` in the top-level package of the settings module, as `celery --app`
    does.

    Import nothing if the project has already created its Celery app, or has no such module.
    """
    package, dot, _ = (settings.SETTINGS_MODULE or "").partition(".")
    if dot and not project_has_app() and find_spec(f"{package}.celery") is not None:
        import_module(f"{package}.celery")
    _prefer_app_with_broker()


def default_app() -> Any:
    """Return the app that a new thread would use, or None if there is none yet."""
    _prefer_app_with_broker()
    state: Any = _state
    return state.default_app


def project_has_app() -> bool:
    """Return whether the project has created a Celery app of its own."""
    return _is_projects(current_app)


def has_broker() -> bool:
    """Return whether a broker is configured. Celery's default, amqp://localhost, does not count."""
    _prefer_app_with_broker()
    return _names_broker(current_app)


def has_malformed_broker_url(app: Any) -> bool:
    """Return whether any of the app's broker URLs is malformed.

    One cause is a password with unescaped special characters. Celery would parse part of that
    password as the host name, and so reveal it.
    """
    urls = app.conf.broker_write_url
    candidates = urls.split(";") if isinstance(urls, str) else urls or ()
    return not all(is_well_formed(url) for url in candidates if url.startswith(_SERVER_SCHEMES))


def set_defaults(app: Any, defaults: dict[str, Any]) -> None:
    """Apply each of these Celery settings that the project has not set."""
    app.conf.update({key: it for key, it in defaults.items() if not celery_compat.is_set(app, key)})


def _prefer_app_with_broker() -> None:
    """Make the project's later app the default, if it has a broker and the default has none.

    Celery gives the last app to the thread that created it, but the first to every other thread.
    A project may configure that first app only in its workers, and send through the later one.
    `adopt` cannot decide this, because it runs before an app is configured.
    """
    state: Any = _state
    default = state.default_app
    if _later_app is None or _later_app is default:
        return
    can_run_tasks = _names_broker(default) or default.conf.task_always_eager
    if not can_run_tasks and _names_broker(_later_app):
        _later_app.set_default()


def _names_broker(app: Any) -> bool:
    return bool(app.conf.broker_write_url or app.conf.broker_transport)


def _is_projects(app: Any) -> bool:
    return app.main not in (_NAME, _CELERYS_FALLBACK)


def _is_configured_by_django() -> bool:
    names = [*dir(settings), *os.environ.keys() & {"CELERY_BROKER_URL"}]
    # Celery's fallback app reads the module `celeryconfig`.
    return any(name.startswith("CELERY_") for name in names) and find_spec("celeryconfig") is None


def _create() -> Any:
    app: Any = Celery(_NAME, set_as_current=False)
    app.config_from_object("django.conf:settings", namespace="CELERY")
    app.autodiscover_tasks(lambda: [config.name for config in apps.get_app_configs()])
    app.on_after_configure.connect(_add_defaults)
    return app


def _add_defaults(sender: Any, **_: Any) -> None:
    """Apply Concord's default settings to the Celery app that Concord created.

    The defaults add the broker timeouts that Celery lacks, limit publish retries and turn off
    remote control of workers. The project's own settings take precedence.
    """
    set_defaults(sender, _DEFAULTS)
    if str(sender.conf.broker_write_url).startswith(("redis", "sentinel://")):
        options = _REDIS_TRANSPORT | dict(sender.conf.broker_transport_options or {})
        celery_compat.override(sender, "broker_transport_options", options)
