"""The benchmark's settings for one group of workers and its callers.

Each group is a node of its own, so the groups share the servers but no Celery queue.
"""

import os

from bench.settings import *  # noqa: F403
from bench.settings import COORDINATION, INSTALLED_APPS

INSTALLED_APPS = [*INSTALLED_APPS, "bench.scaling"]
NODE = os.environ["BENCH_NODE"]
COORDINATION = COORDINATION | {"NODE": NODE, "PARTICIPANTS": [("bench.waiting.*", NODE)]}
