"""A shop with two databases, Django's or Celery's tasks, and the dashboard."""

import os

if os.environ.get("BENCH_BROKER_URL"):
    from celery import Celery

    celery_app = Celery("shop")
    celery_app.config_from_object("django.conf:settings", namespace="CELERY")
    celery_app.set_default()
