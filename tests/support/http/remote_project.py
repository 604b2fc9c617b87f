"""A second Django project that serves HTTP participants. Run its `server` with uvicorn.

It uses the test's databases. Its own coordinator is configured on bank_b and is never used.
"""

import json
import os
from typing import Any

import django
from django.conf import settings
from django.core.asgi import get_asgi_application

os.environ.setdefault("DJANGO_SETTINGS_MODULE", "config.settings")
django.setup(set_prefix=False)

transactions = settings.COORDINATION["TRANSACTIONS"] | {"USING": "bank_b"}
settings.COORDINATION = settings.COORDINATION | {
    "NODE": "far",
    "TRANSACTIONS": transactions,
    "HTTP_CALLERS": json.loads(os.environ["HTTP_CALLERS"]),
}
settings.ROOT_URLCONF = "tests.support.http.urls"

from tests.support.transactions import ledger  # noqa: E402, F401  registers what is called

server: Any = get_asgi_application()
