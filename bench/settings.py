"""The project's settings plus the benchmark's participants, baseline tasks and stores."""

import os
from base64 import b64encode

from config.server_urls import redis_database
from config.settings import *  # noqa: F403
from config.settings import COORDINATION, DATABASES, INSTALLED_APPS, NODE, REDIS_URL

INSTALLED_APPS = [*INSTALLED_APPS, "bench"]
# `bench.worker.*` runs in workers; the other participants run in the caller.
COORDINATION = COORDINATION | {"PARTICIPANTS": [("bench.worker.*", NODE)]}
# The hand-written baseline needs a result backend.
CELERY_RESULT_BACKEND = redis_database(REDIS_URL, 3)
CELERY_IMPORTS = ["bench.transactions.naive_tasks"]
# Use Django's defaults, without the project's persistent connections and prepared statements.
for database in DATABASES.values():
    database.update(CONN_MAX_AGE=0, CONN_HEALTH_CHECKS=False)
    database["OPTIONS"].pop("prepare_threshold", None)
# The SQLite store.
if BENCH_FOLDER := os.environ.get("BENCH_FOLDER"):
    DATABASES["bench_sqlite"] = {
        "ENGINE": "django.db.backends.sqlite3",
        "NAME": f"{BENCH_FOLDER}/bench.sqlite3",
        "OPTIONS": {"transaction_mode": "IMMEDIATE"},
    }
    COORDINATION["STORES"]["sqlite"] = {"BACKEND": "database", "USING": "bench_sqlite"}
if URLS := os.environ.get("BENCH_ACCEPTORS"):
    ACCEPTORS = {f"acceptor_{number}": url for number, url in enumerate(URLS.split(","), start=1)}
    for alias, url in ACCEPTORS.items():
        COORDINATION["STORES"][alias] = {"BACKEND": "redis", "LOCATION": url}
    COORDINATION["CONSENSUS"] = {"ACCEPTORS": list(ACCEPTORS)}
if LOCATION := os.environ.get("RABBITMQ_URL"):
    COORDINATION["STORES"]["rabbitmq"] = {"BACKEND": "rabbitmq", "LOCATION": LOCATION}
# Every part runs without encryption, except where the security part turns it on.
KEYS = {"bench": b64encode(b"only-for-the-bench".ljust(32, b".")).decode()}
is_on = os.environ.get("BENCH_SECURITY") == "encryption"
COORDINATION["ENCRYPTION"] = {"KEYS": KEYS} if is_on else {}
