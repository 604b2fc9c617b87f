"""Django's default settings, with two databases on one server."""

import os

import environ

SECRET_KEY = "only-for-the-bench"  # noqa: S105
ALLOWED_HOSTS = ["127.0.0.1"]
TIME_ZONE = "UTC"
ROOT_URLCONF = "bench.aged.project.urls"
STATIC_URL = "/static/"
INSTALLED_APPS = [
    "django.contrib.admin",
    "django.contrib.auth",
    "django.contrib.contenttypes",
    "django.contrib.sessions",
    "django.contrib.messages",
    "django.contrib.staticfiles",
    "coordination",
    "concord_dashboard",
    "bench.aged.project",
]
MIDDLEWARE = [
    "django.contrib.sessions.middleware.SessionMiddleware",
    "django.middleware.csrf.CsrfViewMiddleware",
    "django.contrib.auth.middleware.AuthenticationMiddleware",
    "django.contrib.messages.middleware.MessageMiddleware",
]
_CONTEXT_PROCESSORS = [
    "django.template.context_processors.request",
    "django.contrib.auth.context_processors.auth",
    "django.contrib.messages.context_processors.messages",
]
TEMPLATES = [
    {
        "BACKEND": "django.template.backends.django.DjangoTemplates",
        "APP_DIRS": True,
        "OPTIONS": {"context_processors": _CONTEXT_PROCESSORS},
    }
]
_SERVER = environ.Env().db_url("DATABASE_URL") | {"USER": os.environ["BENCH_ROLE"]}
DATABASES = {
    alias: _SERVER | {"NAME": f"{os.environ['BENCH_SITE']}_{alias}"}
    for alias in ("default", "bank")
}
DATABASE_ROUTERS = ["coordination.routers.CoordinationRouter"]
SILENCED_SYSTEM_CHECKS = ["concord.W250"]
# Only the first half of the retention is packed, and the whole copied week should be.
_RETENTION_S = 15 * 86_400
COORDINATION = {
    "NODE": "shop",
    "HISTORY": _RETENTION_S,
    "TRANSACTIONS": {"RETENTION": _RETENTION_S},
}
if broker_url := os.environ["BENCH_BROKER_URL"]:
    COORDINATION["CELERY_OUTBOX"] = True
    CELERY_BROKER_URL = broker_url
TASKS = {"default": {"BACKEND": "coordination.django_tasks.QueueBackend"}}
# One task fails on purpose.
_QUIET = {"level": "CRITICAL"}
LOGGING = {
    "version": 1,
    "disable_existing_loggers": False,
    "loggers": {"django.tasks": _QUIET, "coordination.queues.client": _QUIET},
}
