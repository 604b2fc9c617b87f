"""The demo's settings, with a broker on another Redis server than the stores."""

import os

from config.settings import *  # noqa: F403

CELERY_BROKER_URL = os.environ["DRILL_BROKER_URL"]
