"""Settings of the warehouse. It serves no pages, so it needs no URLs."""

from urllib.parse import urlsplit

import environ

env = environ.Env()
REDIS_SERVER = urlsplit(env.str("REDIS_SERVER", default="redis://localhost:6379"))

# Concord signs the warehouse's own Celery messages with a key derived from it.
SECRET_KEY = env.str("WAREHOUSE_SECRET_KEY")

INSTALLED_APPS = ["coordination", "stock", "billing"]
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"

DATABASES = {
    "default": env.db_url("WAREHOUSE_DATABASE_URL", default="postgres:///warehouse"),
    "billing": env.db_url("BILLING_DATABASE_URL", default="postgres:///billing"),
}
DATABASE_ROUTERS = ["coordination.routers.CoordinationRouter", "billing.routers.BillingRouter"]

PAYMENT_PROVIDER_URL = env.str("PAYMENT_PROVIDER_URL", default="http://127.0.0.1:8100")

COORDINATION = {
    "NODE": "warehouse",
    "STORES": {
        "redis": {"BACKEND": "redis", "LOCATION": REDIS_SERVER._replace(path="/1").geturl()}
    },
    "DEFAULT": "redis",
    # These participants run in the workers that `concord run` starts.
    "PARTICIPANTS": [("stock.*", "warehouse"), ("billing.*", "warehouse")],
    "SIGNING": {
        "CALLERS": {
            "shop": {
                "KEYS": {"1": env.str("SHOP_SIGNING_KEY")},
                "TASKS": ["coordination.*", "orders.tasks.record_outcome"],
                "NAMES": [
                    "checkout",
                    "billing.charge",
                    "stock.reserve",
                    "concord.*",
                    "invoices",
                    "sold:*",
                    "shop:*",
                ],
            },
        },
    },
    # The only task that a caller may name as the callback of a transaction.
    "CONTINUATIONS": ["orders.tasks.record_outcome"],
}

# The shop uses the same two URLs. Without the result backend it would get no responses.
CELERY_BROKER_URL = REDIS_SERVER._replace(path="/0").geturl()
CELERY_RESULT_BACKEND = REDIS_SERVER._replace(path="/2").geturl()
