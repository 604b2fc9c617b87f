"""Settings of the shop. It serves no pages, so it needs no URLs and no secret key."""

import environ

env = environ.Env()
REDIS_SERVER = env.str("REDIS_SERVER", default="redis://localhost:6379")

INSTALLED_APPS = ["orders"]
DATABASES = {"default": env.db_url("SHOP_DATABASE_URL", default="postgres:///shop")}
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"

# The broker and the result backend are those of the warehouse.
CELERY_BROKER_URL = f"{REDIS_SERVER}/0"
CELERY_RESULT_BACKEND = f"{REDIS_SERVER}/2"
CELERY_TASK_ROUTES = {"coordination.*": {"queue": "warehouse.call"}}
# Not "celery": a worker of the warehouse may consume that queue, and would discard these tasks.
CELERY_TASK_DEFAULT_QUEUE = "shop"
