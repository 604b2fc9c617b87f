"""The benchmark's settings with PostgreSQL as the only store, as in a new project."""

import os

from bench.settings import *  # noqa: F403
from bench.settings import COORDINATION

COORDINATION = {key: COORDINATION[key] for key in ("NODE", "PARTICIPANTS")}
if LISTED := os.environ.get("BENCH_ATOMIC_DATABASES"):
    COORDINATION["ATOMIC_DATABASES"] = LISTED.split(",")
