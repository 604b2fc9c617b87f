"""The Django project of a guide's reader. All modules of its app `shop` share one namespace."""

import sys
from importlib.machinery import ModuleSpec
from pathlib import Path
from types import ModuleType

import django
from celery import Celery
from django.conf import settings

from tests.support.alerts.mail_settings import mail_settings

CONTRIB_APPS = ("admin", "auth", "contenttypes", "sessions", "messages", "staticfiles")


class SharedModules:
    """An import hook that resolves the attributes of any `shop.<name>` in one dict."""

    def __init__(self, names):
        self._names = names

    def find_spec(self, name, path, target=None):
        return ModuleSpec(name, self) if name.startswith("shop.") else None

    def create_module(self, spec):
        names = self._names

        class SharedModule(ModuleType):
            """Lets `patch("shop.tasks.ship")` reach the page's functions."""

            def __setattr__(self, name, value):
                (vars(self) if name.startswith("__") else names)[name] = value

            def __delattr__(self, name):
                del names[name]

        return SharedModule(spec.name)

    def exec_module(self, module):
        module.__getattr__ = self._attribute

    def _attribute(self, name):
        if name == "__all__":
            return [each for each in self._names if not each.startswith("_")]
        if name.startswith("__") or name not in self._names:
            raise AttributeError(f"the page has not defined {name!r}")
        return self._names[name]


def initial_settings(databases, redis):
    """Return the settings of a new project that has just installed Concord."""
    return {
        "BASE_DIR": Path.cwd(),
        "SECRET_KEY": "only-for-tests",
        "ALLOWED_HOSTS": ["testserver", "localhost", "127.0.0.1"],
        "INSTALLED_APPS": [
            *(f"django.contrib.{name}" for name in CONTRIB_APPS),
            "coordination",
            "shop",
        ],
        "MIDDLEWARE": [
            "django.contrib.sessions.middleware.SessionMiddleware",
            "django.middleware.csrf.CsrfViewMiddleware",
            "django.contrib.auth.middleware.AuthenticationMiddleware",
            "django.contrib.messages.middleware.MessageMiddleware",
        ],
        "TEMPLATES": [
            {
                "BACKEND": "django.template.backends.django.DjangoTemplates",
                "APP_DIRS": True,
                "OPTIONS": {
                    "context_processors": [
                        "django.template.context_processors.request",
                        "django.contrib.auth.context_processors.auth",
                        "django.contrib.messages.context_processors.messages",
                    ]
                },
            }
        ],
        "ROOT_URLCONF": "shop.urls",
        "STATIC_URL": "static/",
        "DATABASES": databases,
        "DATABASE_ROUTERS": ["coordination.routers.CoordinationRouter"],
        "DEFAULT_AUTO_FIELD": "django.db.models.BigAutoField",
        "CACHES": {"default": {"BACKEND": "django.core.cache.backends.locmem.LocMemCache"}},
        **mail_settings("locmem"),
        "PASSWORD_HASHERS": ["django.contrib.auth.hashers.MD5PasswordHasher"],
        "COORDINATION": {"NODE": "orders"},
        "CELERY_BROKER_URL": f"{redis}/0",
        "CELERY_TASK_ALWAYS_EAGER": True,
        "CELERY_TASK_EAGER_PROPAGATES": True,
    }


def start_project(values):
    """Set Django up with these settings, and return the namespace of the app `shop`."""
    names = {"urlpatterns": []}
    sys.meta_path.insert(0, SharedModules(names))
    package = sys.modules["shop"] = ModuleType("shop")
    package.__path__ = [str(Path.cwd())]
    package.__spec__ = ModuleSpec("shop", None, is_package=True)
    settings.configure(**values)

    module = sys.modules["shop.celery"] = ModuleType("shop.celery")
    module.app = Celery("shop")
    module.app.config_from_object("django.conf:settings", namespace="CELERY")
    module.app.set_default()
    module.app.autodiscover_tasks()
    django.setup()
    return names
