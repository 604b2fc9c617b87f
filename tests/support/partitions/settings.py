"""The demo project's settings for the three clusters, as the manual recommends them."""

import os

from config.settings import *  # noqa: F403
from config.settings import COORDINATION, DATABASES, INSTALLED_APPS, RABBITMQ_URL

INSTALLED_APPS = [*INSTALLED_APPS, "tests.support.partitions"]
for database in DATABASES.values():
    database["HOST"] = "127.0.0.1,127.0.0.1"
    database["PORT"] = os.environ["POSTGRESQL_PORTS"]
    database["OPTIONS"] |= {"target_session_attrs": "read-write", "connect_timeout": 2}
COORDINATION["STORES"]["rabbitmq"] = {"BACKEND": "rabbitmq", "LOCATION": RABBITMQ_URL}
CELERY_BROKER_URL = os.environ["BROKER_URLS"]
