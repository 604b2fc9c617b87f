"""The settings of a worker process that shares the COORDINATION setting of a test."""

import json
import os

from config.settings import *  # noqa: F403

COORDINATION = json.loads(os.environ["TEST_COORDINATION"])
