"""The demo's settings with signing, encryption and a result backend, for a worker process."""

import os

from config.settings import *  # noqa: F403
from config.settings import BROKER, CELERY_BROKER_URL, COORDINATION
from tests.support.security.signed_calls import ENCRYPTION, SIGNING

COORDINATION["STORES"]["redis"]["LOCATION"] = os.environ["TEST_STORE_URL"]
COORDINATION |= {"SIGNING": SIGNING, "ENCRYPTION": ENCRYPTION, "CONTINUATIONS": ["*"]}
CELERY_RESULT_BACKEND = "rpc://" if BROKER == "rabbitmq" else CELERY_BROKER_URL
