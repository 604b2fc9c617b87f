"""Project settings, read from the environment. The defaults are production values.

config/README.md describes every variable. Nothing here is secret or machine-specific.
"""

import sys
from pathlib import Path
from typing import Any

import django
import environ
from csp.constants import NONCE, NONE, SELF
from django.core.exceptions import ImproperlyConfigured

from concord_dashboard.login_throttle import throttle_logins
from config.keys import keys_from
from config.logs import logging_settings
from config.server_urls import (
    celery_rabbitmq,
    celery_redis,
    django_database,
    read_url,
    redis_database,
    valid_redis_url,
)

BASE_DIR = Path(__file__).resolve().parent.parent
env = environ.Env()

# --- Site ---

DEBUG = env.bool("DEBUG", default=False)
# Django itself refuses to use an empty key, so production cannot start without one.
SECRET_KEY = env.str("SECRET_KEY", default="insecure-development-key" if DEBUG else "")
PORT = env.int("PORT", default=8000)
LOCAL_HOSTS = ["127.0.0.1", "localhost"]
ALLOWED_HOSTS = env.list("ALLOWED_HOSTS", default=LOCAL_HOSTS)
# Exact origins (scheme, host, port) that may post forms and open sockets.
ORIGINS = env.list("ORIGINS", default=[f"http://{host}:{PORT}" for host in LOCAL_HOSTS])
CSRF_TRUSTED_ORIGINS = ORIGINS
# The demo bank: its app, its two databases, its participants.
DEMO = env.bool("DEMO", default=False)
# The demo's staged mishaps, and its write-back cache, consumer and tasks, which need processes.
DEMO_SCENES = DEMO and env.bool("DEMO_SCENES", default=False)
# The demo's transfers in plain `atomic()`, its Celery tasks, and the Overview's card of failures.
DEMO_ATOMIC = DEMO and env.bool("DEMO_ATOMIC", default=False)

# --- Security: the defaults assume HTTPS; `make up` and the tests set HTTPS=0 ---

_is_development_server = sys.argv[1:2] in (["runserver"], ["testserver"])
_is_behind_proxy = env.bool("BEHIND_PROXY", default=False)
_can_serve_https = _is_behind_proxy or not _is_development_server
HTTPS = env.bool("HTTPS", default=_can_serve_https and not DEBUG)
SECURE_SSL_REDIRECT = env.bool("SECURE_SSL_REDIRECT", default=HTTPS)
SECURE_REDIRECT_EXEMPT = [r"^livez$", r"^readyz$"]
SECURE_HSTS_SECONDS = env.int("SECURE_HSTS_SECONDS", default=31_536_000 if HTTPS else 0)
if _is_development_server:
    # A browser would remember both, also for the next project on this address.
    SECURE_SSL_REDIRECT = False
    SECURE_HSTS_SECONDS = 0
SECURE_HSTS_INCLUDE_SUBDOMAINS = HTTPS
SECURE_HSTS_PRELOAD = HTTPS
# Trust X-Forwarded-Proto only behind a proxy that always sets it.
if _is_behind_proxy:
    SECURE_PROXY_SSL_HEADER = ("HTTP_X_FORWARDED_PROTO", "https")
SECURE_REFERRER_POLICY = "same-origin"
SECURE_CONTENT_TYPE_NOSNIFF = True
X_FRAME_OPTIONS = "DENY"
SESSION_COOKIE_SECURE = CSRF_COOKIE_SECURE = HTTPS
SESSION_COOKIE_HTTPONLY = CSRF_COOKIE_HTTPONLY = True
SESSION_COOKIE_SAMESITE = CSRF_COOKIE_SAMESITE = "Lax"
CONTENT_SECURITY_POLICY = {
    "DIRECTIVES": {
        "default-src": [NONE],
        # The nonce is sent only with pages that use it, for the import map.
        "script-src": [SELF, NONCE],
        "style-src": [SELF],
        "img-src": [SELF, "data:"],
        "font-src": [SELF],
        "connect-src": [SELF],
        "manifest-src": [SELF],
        "base-uri": [NONE],
        "form-action": [SELF],
        "frame-ancestors": [NONE],
        "object-src": [NONE],
    }
}
AUTH_PASSWORD_VALIDATORS = [
    {"NAME": f"django.contrib.auth.password_validation.{name}"}
    for name in (
        "UserAttributeSimilarityValidator",
        "MinimumLengthValidator",
        "CommonPasswordValidator",
        "NumericPasswordValidator",
    )
]

# --- Applications ---

INSTALLED_APPS = [
    "django.contrib.admin",
    "django.contrib.auth",
    "django.contrib.contenttypes",
    "django.contrib.sessions",
    "django.contrib.messages",
    "django.contrib.staticfiles",
    "channels",
    "csp",
    "coordination",
    "dashboard",
]
if DEMO:
    INSTALLED_APPS.append("examples.bank")
if DEMO_SCENES:
    INSTALLED_APPS.append("examples.bank.office")
    if django.VERSION < (6, 0):
        INSTALLED_APPS.append("django_tasks")

MIDDLEWARE = [
    "django.middleware.security.SecurityMiddleware",
    "whitenoise.middleware.WhiteNoiseMiddleware",
    "csp.middleware.CSPMiddleware",
    "django.contrib.sessions.middleware.SessionMiddleware",
    "django.middleware.locale.LocaleMiddleware",
    "django.middleware.common.CommonMiddleware",
    "django.middleware.csrf.CsrfViewMiddleware",
    "django.contrib.auth.middleware.AuthenticationMiddleware",
    "django.contrib.messages.middleware.MessageMiddleware",
    "django.middleware.clickjacking.XFrameOptionsMiddleware",
]
ROOT_URLCONF = "config.urls"
ASGI_APPLICATION = "config.asgi.application"
_template_folders = [BASE_DIR / "templates"]
if DEMO_ATOMIC:
    _template_folders.insert(0, BASE_DIR / "examples" / "bank" / "crash" / "templates")
TEMPLATES = [
    {
        "BACKEND": "django.template.backends.django.DjangoTemplates",
        "DIRS": _template_folders,
        "APP_DIRS": True,
        "OPTIONS": {
            "context_processors": [
                "django.template.context_processors.request",
                "django.contrib.auth.context_processors.auth",
                "django.contrib.messages.context_processors.messages",
            ],
        },
    },
]
LOGIN_URL = "dashboard:login"
LOGIN_REDIRECT_URL = "/"
# Behind a proxy, set FORWARDED_ALLOW_IPS, so that uvicorn reports each client's own address.
throttle_logins(globals())
LANGUAGE_CODE = "en"
LANGUAGES = [("en", "English"), ("zh-hans", "简体中文")]
TIME_ZONE = "UTC"
USE_TZ = True
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"

STATIC_URL = "static/"
STATICFILES_DIRS = [BASE_DIR / "static"]
# Serve the hashed files of `collectstatic`. When off, files are served from the checkout.
STATIC_MANIFEST = env.bool("STATIC_MANIFEST", default=not (DEBUG or _is_development_server))
STATIC_ROOT = (
    env.path("STATIC_ROOT", default=BASE_DIR / "var" / "static") if STATIC_MANIFEST else None
)
STORAGES = {
    "default": {"BACKEND": "django.core.files.storage.FileSystemStorage"},
    "staticfiles": {
        "BACKEND": "whitenoise.storage.CompressedManifestStaticFilesStorage"
        if STATIC_MANIFEST
        else "django.contrib.staticfiles.storage.StaticFilesStorage"
    },
}
WHITENOISE_USE_FINDERS = not STATIC_MANIFEST

# --- Databases ---


def _database(url_variable: str, **defaults: Any) -> dict[str, Any]:
    """Return one DATABASES entry, from the URL variable if it is set, else from the defaults."""
    parts = read_url(url_variable, django_database) if url_variable in env.ENVIRON else defaults
    return parts | {
        # asgi.py sets 0. Workers and commands keep their connections until one fails.
        "CONN_MAX_AGE": env.int("CONN_MAX_AGE", default=None),
        "CONN_HEALTH_CHECKS": True,
        "OPTIONS": {
            # With several hosts, each new connection tries them in turn, including dead ones.
            "connect_timeout": 2 if "," in parts.get("HOST", "") else 5,
            "application_name": "concord",
            # Concord's statements are prepared once per connection. Set 0 behind a transaction
            # pooler that does not support prepared statements.
            "prepare_threshold": env.int("PREPARE_THRESHOLD", default=5) or None,
            **parts.get("OPTIONS", {}),
        },
    }


DATABASES = {
    "default": _database("DATABASE_URL", ENGINE="django.db.backends.postgresql", NAME="concord")
}
DATABASE_ROUTERS = ["coordination.routers.CoordinationRouter"]
if DEMO:
    DATABASE_ROUTERS.append("examples.bank.routers.BankRouter")
    DATABASES["bank_a"] = _database("BANK_A_URL", **DATABASES["default"] | {"NAME": "bank_a"})
    DATABASES["bank_b"] = _database("BANK_B_URL", **DATABASES["default"] | {"NAME": "bank_b"})

# --- Redis: database 0 is the broker, 1 the store and 2 the caches ---

REDIS_URL = read_url("REDIS_URL", valid_redis_url, "redis://127.0.0.1:6379/0")

CACHES: dict[str, dict[str, Any]] = {
    "default": {
        "BACKEND": "coordination.caches.WriteNotifyCache",
        "LOCATION": redis_database(REDIS_URL, 2),
        "KEY_PREFIX": "concord",
    }
}
if DEMO:
    CACHES["rates"] = {**CACHES["default"], "KEY_PREFIX": "rates", "TIMEOUT": None}
if DEMO_SCENES:
    CACHES["visits"] = {
        **CACHES["default"],
        "BACKEND": "coordination.caches.WriteBackCache",
        "KEY_PREFIX": "visits",
        "OPTIONS": {"SOURCE": "examples.bank.demo.tellers.VisitCounts"},
    }

# --- Concord ---

NODE = "bank"
COORDINATION: dict[str, Any] = {
    "NODE": NODE,
    "STORES": {
        "redis": {"BACKEND": "redis", "LOCATION": redis_database(REDIS_URL, 1)},
        "database": {"BACKEND": "database", "USING": "default"},
    },
    "DEFAULT": "redis",
    "TRANSACTIONS": {"USING": "default", "REGISTER": "database"},
    # The demo's participants run in workers. Participants not listed here run in the caller.
    "PARTICIPANTS": [("bank.*", NODE)],
}
if DEMO_ATOMIC:
    COORDINATION["ATOMIC_DATABASES"] = ["default", "bank_a", "bank_b"]
    COORDINATION["CELERY_OUTBOX"] = True
if ZOOKEEPER_HOSTS := env.str("ZOOKEEPER_HOSTS", default=""):
    COORDINATION["STORES"]["zookeeper"] = {"BACKEND": "zookeeper", "LOCATION": ZOOKEEPER_HOSTS}
if METRICS_TOKEN := env.str("METRICS_TOKEN", default=""):
    COORDINATION["METRICS_TOKEN"] = METRICS_TOKEN
# The files in deploy/ set REQUIRE_KEYS, so that a forgotten key cannot turn protection off.
REQUIRE_KEYS = env.bool("REQUIRE_KEYS", default=False)
if _keys := keys_from("SIGNING_KEYS", required=REQUIRE_KEYS):
    COORDINATION["SIGNING"] = {"KEYS": _keys}
if _keys := keys_from("ENCRYPTION_KEYS", required=REQUIRE_KEYS):
    COORDINATION["ENCRYPTION"] = {"KEYS": _keys}
if _keys := keys_from("AUDIT_KEYS"):
    COORDINATION["AUDIT_KEYS"] = _keys
if env.bool("READ_ONLY", default=False):
    COORDINATION["READ_ONLY"] = True
# Named crash points, used only by the fault tests and by the transfer that the demo kills.
if env.bool("FAILPOINTS", default=False):
    COORDINATION["FAILPOINTS"] = True

# --- Django's tasks ---

if DEMO_SCENES:
    TASKS = {
        "default": {
            "BACKEND": "coordination.django_tasks.QueueBackend",
            "QUEUES": ["default", "partners"],
            "OPTIONS": {
                "USING": "database",
                "QUEUES": {
                    "default": {"MAX_ATTEMPTS": 1},
                    "partners": {"BACKOFF": 120, "BACKOFF_MAX": 240},
                },
            },
        }
    }

# --- Celery ---

BROKER = env.str("BROKER", default="redis")
if BROKER not in ("redis", "rabbitmq"):
    raise ImproperlyConfigured(f"BROKER={BROKER}: choose redis or rabbitmq")
RABBITMQ_URL = read_url("RABBITMQ_URL", str, "amqp://127.0.0.1:5672//")
_broker = (
    read_url("RABBITMQ_URL", celery_rabbitmq, RABBITMQ_URL)
    if BROKER == "rabbitmq"
    else celery_redis(redis_database(REDIS_URL, 0))
)
CELERY_BROKER_URL = _broker.url
# Celery prefers this variable to the setting, and it may name another server.
if "CELERY_BROKER_URL" not in env.ENVIRON:
    CELERY_BROKER_USE_SSL = _broker.use_ssl
CELERY_BROKER_TRANSPORT_OPTIONS = {
    "redis": {
        # A killed worker's messages are redelivered after this time; the sweeper acts sooner.
        "visibility_timeout": 60,
        "socket_connect_timeout": 5,
        "socket_timeout": 5,
        "socket_keepalive": True,
        **_broker.transport_options,
    },
    "rabbitmq": {},
}[BROKER]
CELERY_BROKER_CONNECTION_TIMEOUT = 5
CELERY_BROKER_CONNECTION_RETRY_ON_STARTUP = True
CELERY_BROKER_CONNECTION_MAX_RETRIES = None
CELERY_TASK_PUBLISH_RETRY_POLICY = {"max_retries": 1, "interval_start": 0, "interval_max": 0.1}
CELERY_TASK_SERIALIZER = CELERY_RESULT_SERIALIZER = "json"
CELERY_ACCEPT_CONTENT = CELERY_RESULT_ACCEPT_CONTENT = ["json"]
CELERY_TASK_IGNORE_RESULT = True
CELERY_TASK_ACKS_LATE = True
CELERY_TASK_REJECT_ON_WORKER_LOST = True
CELERY_TASK_DEFAULT_QUEUE = "celery"
CELERY_WORKER_PREFETCH_MULTIPLIER = 1
CELERY_WORKER_CANCEL_LONG_RUNNING_TASKS_ON_CONNECTION_LOSS = True
# Remote control would let any client of the broker stop workers, and nothing here uses it.
CELERY_WORKER_ENABLE_REMOTE_CONTROL = False
CELERY_WORKER_SEND_TASK_EVENTS = False
if DEMO_ATOMIC:
    CELERY_IMPORTS = ["examples.bank.loyalty"]

# Only services that call this project's tasks by name need a result backend.
if env.str("RESULT_BACKEND_URL", default=""):
    _results = read_url("RESULT_BACKEND_URL", celery_redis)
    CELERY_RESULT_BACKEND = _results.url
    CELERY_REDIS_BACKEND_USE_SSL = _results.use_ssl
    CELERY_RESULT_BACKEND_TRANSPORT_OPTIONS = _results.transport_options

# --- Logs ---

LOG_LEVEL = env.str("LOG_LEVEL", default="INFO")
LOGGING = logging_settings(level=LOG_LEVEL, as_json=env.bool("LOG_JSON", default=not DEBUG))
if DEMO_SCENES:
    LOGGING["filters"]["staged"] = {"()": "examples.bank.office.staged_errors.StagedErrorFilter"}
    LOGGING["handlers"]["stderr"]["filters"].insert(0, "staged")
