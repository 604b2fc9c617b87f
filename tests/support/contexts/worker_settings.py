"""The project's settings for the contexts' Celery worker."""

import json
import os

from config.settings import *  # noqa: F403
from config.settings import COORDINATION

COORDINATION |= json.loads(os.environ["TEST_COORDINATION"])
CELERY_IMPORTS = ["tests.support.contexts.jobs", "tests.support.contexts.steps"]
