"""Settings of the shop. It serves no pages, so it needs no URLs and no secret key."""

from urllib.parse import urlsplit

import environ

env = environ.Env()
REDIS_SERVER = urlsplit(env.str("REDIS_SERVER", default="redis://localhost:6379"))

INSTALLED_APPS = ["orders"]
DATABASES = {"default": env.db_url("SHOP_DATABASE_URL", default="postgres:///shop")}
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"

# The broker and the result backend are those of the warehouse.
CELERY_BROKER_URL = REDIS_SERVER._replace(path="/0").geturl()
CELERY_RESULT_BACKEND = REDIS_SERVER._replace(path="/2").geturl()
CELERY_TASK_ROUTES = {"coordination.*": {"queue": "warehouse.call"}}
# Not "celery": a worker of the warehouse may consume that queue, and would discard these tasks.
CELERY_TASK_DEFAULT_QUEUE = "shop"
