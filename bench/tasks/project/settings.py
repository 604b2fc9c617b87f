"""Django's default settings, apart from the database and the product's apps."""

import os

import environ

from bench.tasks.project import QUEUES

SECRET_KEY = "only-for-the-bench"  # noqa: S105
INSTALLED_APPS = os.environ["BENCH_APPS"].split()
DATABASES = {"default": environ.Env().db_url("DATABASE_URL")}
COORDINATION = {"NODE": "bench"}
_BACKEND = {"BACKEND": os.environ["BENCH_BACKEND"], "QUEUES": QUEUES}
TASKS = {"default": _BACKEND} if os.environ["BENCH_BACKEND"] else {}
PROCRASTINATE_IMPORT_PATHS = [os.environ["BENCH_JOB"]]
ROOT_URLCONF = "bench.tasks.project.requests"
DEBUG_PROPAGATE_EXCEPTIONS = True  # a request that fails must fail the benchmark
