"""A site with several PostgreSQL databases, which runs on a release and on the working tree."""

import gc
import json
import os

import django

gc.set_threshold(200_000)

SECRET_KEY = "only-for-tests"
INSTALLED_APPS = ["coordination", "store"]
INSTALLED_APPS += ["django_tasks"] if django.VERSION < (6, 0) else []
DATABASES = json.loads(os.environ["SITE_DATABASES"])
DATABASE_ROUTERS = ["coordination.routers.CoordinationRouter"]
COORDINATION = {"NODE": "store"} | json.loads(os.environ["SITE_COORDINATION"])
TASKS = {"default": {"BACKEND": "coordination.django_tasks.QueueBackend"}}
