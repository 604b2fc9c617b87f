"""A project with every kind of store. The test copies it and writes `servers.json` beside it."""

import gc
import json
import os
from pathlib import Path

import django

# These processes mostly import and migrate, which frequent garbage collections slow down.
gc.set_threshold(200_000)

FOLDER = Path(__file__).parent
SERVERS = json.loads((FOLDER / "servers.json").read_text())
# Generous, so that a busy machine is not mistaken for lost data.
TIMEOUTS = {"CONNECT": 20, "DEADLINE": 20}

SECRET_KEY = "only-for-tests"
INSTALLED_APPS = ["django.contrib.auth", "django.contrib.contenttypes", "coordination", "shop"]
INSTALLED_APPS += ["django_tasks"] if django.VERSION < (6, 0) else []
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
DATABASES = {
    "default": SERVERS["default"],
    "shop": SERVERS["shop"],
    "file": {"ENGINE": "django.db.backends.sqlite3", "NAME": FOLDER / "file.sqlite3"},
}
if "archive" in SERVERS:
    DATABASES["archive"] = SERVERS["archive"]
DATABASE_ROUTERS = ["coordination.routers.CoordinationRouter"]
STORES = {
    "redis": {"BACKEND": "redis", "LOCATION": f"{SERVERS['redis']}/0"},
    "flushed": {"BACKEND": "redis", "LOCATION": f"{SERVERS['redis']}/3"},
    "postgresql": {"BACKEND": "database", "USING": "default"},
    "sqlite": {"BACKEND": "database", "USING": "file"},
    "zookeeper": {"BACKEND": "zookeeper", "LOCATION": SERVERS["zookeeper"]},
    "rabbitmq": {"BACKEND": "rabbitmq", "LOCATION": SERVERS["rabbitmq"]},
}
if SERVERS["version"] not in {"0.1.0", "0.2.0"}:
    STORES["emptied"] = {"BACKEND": "redis", "LOCATION": f"{SERVERS['redis']}/4"}
    # Scenarios use the same names with and without the prefix, on the same servers.
    for alias in ("redis", "zookeeper", "rabbitmq"):
        STORES[f"prefixed_{alias}"] = STORES[alias] | {"PREFIX": "staging"}
COORDINATION = {
    "NODE": SERVERS["node"],
    "STORES": {alias: store | {"OPTIONS": TIMEOUTS} for alias, store in STORES.items()},
    "DEFAULT": "redis",
    "PARTICIPANTS": [("worker.*", SERVERS["node"])],
    "CONSENSUS": {"ACCEPTORS": ["redis", "postgresql", "zookeeper"], "DEADLINE": 20},
    "TRANSACTIONS": {"DEADLINE": 900},
    "CONTINUATIONS": ["shop.*"],
    "FAILPOINTS": True,
}
if SERVERS["version"] != "0.1.0":
    ENCRYPTION_KEY_ID = "key-2026"
    COORDINATION |= {
        "ENCRYPTION": {"KEYS": {ENCRYPTION_KEY_ID: "A" * 43 + "="}},
        "SIGNING": {"KEYS": {"own": "s" * 32}},
        "PEERS": {"peer": {"shared": "p" * 32}},
        "ALERTS": {"EMAIL": ["ops@example.com"]},
    }
elif os.environ["RUNS_ON"] == "current":
    COORDINATION["SIGNING"] = {"UNSIGNED": "log"}  # the changelog's step for the calls that wait
if "ABSENT_STORE" in os.environ:
    COORDINATION["STORES"]["absent"] = {"BACKEND": "redis", "LOCATION": f"unix://{FOLDER}/absent"}
EMAIL_BACKEND, EMAIL_FILE_PATH = "django.core.mail.backends.filebased.EmailBackend", FOLDER / "mail"
CACHES = {
    alias: {
        "BACKEND": f"coordination.caches.{backend}",
        "LOCATION": f"{SERVERS['redis']}/1",
        "KEY_PREFIX": alias,
        "TIMEOUT": 3600,
        "OPTIONS": TIMEOUTS | options,
    }
    for alias, backend, options in (
        ("default", "WriteNotifyCache", {}),
        ("migrate", "WriteMigrateCache", {"OWNER_LEASE": 1}),
        ("back", "WriteBackCache", {"SOURCE": "shop.sources.Products", "DURABILITY": "memory"}),
    )
}
TASKS = {
    alias: {"BACKEND": "coordination.django_tasks.QueueBackend", "OPTIONS": {"USING": store}}
    for alias, store in (("default", "postgresql"), ("redis", "redis"))
}
HAS_TASK_CONTROL = SERVERS["version"] not in {"0.1.0", "0.2.0", "0.3.0"}
if HAS_TASK_CONTROL:
    for backend in TASKS.values():
        backend["QUEUES"] = ["default", "cancelled"]
HAS_TASK_OPTIONS = HAS_TASK_CONTROL and SERVERS["version"] not in {"0.4.0", "0.5.0", "0.6.0"}
if HAS_TASK_OPTIONS:
    for backend in TASKS.values():
        backend["QUEUES"] += ["unique", "prefetched", "killed"]
HAS_FOLLOW_UPS = HAS_TASK_OPTIONS and SERVERS["version"] != "0.7.0"
CELERY_BROKER_URL = f"{SERVERS['redis']}/2"
HAS_CELERY_OUTBOX = HAS_TASK_OPTIONS and SERVERS["version"] != "0.7.0"
if HAS_CELERY_OUTBOX:
    COORDINATION["CELERY_OUTBOX"] = ["shop.saved_*"]
HAS_SAFE_DEFAULTS = tuple(map(int, SERVERS["version"].split("."))) >= (0, 10, 0)
if HAS_SAFE_DEFAULTS:
    CACHES["offers"] = CACHES["back"] | {
        "KEY_PREFIX": "offers",
        "OPTIONS": CACHES["back"]["OPTIONS"] | {"SOURCE": "shop.sources.Offers"},
    }
