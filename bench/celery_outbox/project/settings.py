"""Django's and Celery's default settings, with no result backend."""

import os

import environ

SECRET_KEY = "only-for-the-bench"  # noqa: S105
INSTALLED_APPS = ["coordination"] if os.environ["BENCH_OUTBOX"] else []
DATABASES = {"default": environ.Env().db_url("DATABASE_URL")}
COORDINATION = {"NODE": "bench", "CELERY_OUTBOX": True}
CELERY_BROKER_URL = os.environ["BENCH_BROKER_URL"]
CELERY_TASK_DEFAULT_QUEUE = os.environ["BENCH_QUEUE"]
CELERY_CONTROL_EXCHANGE = os.environ["BENCH_QUEUE"]
