"""Settings of the shop's consumer, which needs Concord."""

from shop import settings as shop

INSTALLED_APPS = ["coordination", *shop.INSTALLED_APPS]
DATABASES = shop.DATABASES
DEFAULT_AUTO_FIELD = shop.DEFAULT_AUTO_FIELD

COORDINATION = {
    "NODE": "shop",
    # The warehouse's store, which has the queue.
    "STORES": {"redis": shop.REDIS_SERVER._replace(path="/1").geturl()},
    "DEFAULT": "redis",
}
