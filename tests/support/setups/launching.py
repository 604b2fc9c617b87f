"""Runs `tests/support/setups/project` in other processes, with the settings that a test chooses."""

import json
import os
import socket
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path
from uuid import uuid4

import django

from tests.support.connections.own_redis import OwnRedis
from tests.support.scratch_databases import migrated_template, scratch_database

ROOT = Path(__file__).resolve().parents[3]
PACKAGE = "tests.support.setups.project"
TIMEOUT_S = 200
TASKS_APPS = ["django_tasks"] if django.VERSION < (6, 0) else []


def new_database(url, template="template1"):
    """Return a context manager that creates a database with a unique name."""
    return scratch_database(url, f"setup_{uuid4().hex[:12]}", template)


def migrated_database():
    """Return a context manager that creates a database with Concord's migrations applied."""
    return new_database(os.environ["DATABASE_URL"], migrated_template())


class Project:
    """The test project. Its stores are the default database and Redis, unless `settings` is
    changed.
    """

    def __init__(self, folder, redis_url, database):
        self.folder = folder
        self.isolates_tests = True
        self._broker_url = f"{redis_url}/0"

        def cache(backend, number, **options):
            return {
                "BACKEND": f"coordination.caches.{backend}",
                "LOCATION": f"{redis_url}/{number}",
                "KEY_PREFIX": backend,
                "OPTIONS": {"DEADLINE": 10, **options},
            }

        source = f"{PACKAGE}.shop.sources.Entries"
        # A busy machine must not look like a server that is down.
        timeouts = {"OPTIONS": {"DEADLINE": 20, "CONNECT": 10}}
        self.settings = {
            "SECRET_KEY": "only-for-tests",
            "USE_TZ": True,
            "DEFAULT_AUTO_FIELD": "django.db.models.BigAutoField",
            "INSTALLED_APPS": ["coordination", *TASKS_APPS, f"{PACKAGE}.shop"],
            "DATABASES": {"default": database},
            "TASKS": {"default": {"BACKEND": "coordination.django_tasks.QueueBackend"}},
            "CACHES": {
                "default": cache("WriteNotifyCache", 2),
                "owned": cache("WriteMigrateCache", 3),
                "entries": cache("WriteBackCache", 4, SOURCE=source, DURABILITY="memory"),
            },
            "COORDINATION": {
                "NODE": "setup",
                "DEFAULT": "redis",
                "STORES": {
                    "database": {"BACKEND": "database", "USING": "default", **timeouts},
                    "redis": {"BACKEND": "redis", "LOCATION": f"{redis_url}/1", **timeouts},
                },
            },
        }

    @property
    def database(self):
        return self.settings["DATABASES"]["default"]

    def use_tenants(self):
        """Configure django-tenants, with the shop in each tenant's schema."""
        shared = ["django_tenants", f"{PACKAGE}.tenants", "coordination", *TASKS_APPS]
        shared.append("django.contrib.contenttypes")
        self.database["ENGINE"] = "django_tenants.postgresql_backend"
        self.settings |= {
            "SHARED_APPS": shared,
            "TENANT_APPS": [f"{PACKAGE}.shop"],
            "INSTALLED_APPS": [*shared, f"{PACKAGE}.shop"],
            "MIGRATION_MODULES": {"shop": "shop_migrations", "tenants": "tenant_migrations"},
            "DATABASE_ROUTERS": ["django_tenants.routers.TenantSyncRouter"],
            "TENANT_MODEL": "tenants.Tenant",
            "TENANT_DOMAIN_MODEL": "tenants.Domain",
        }
        for package in self.settings["MIGRATION_MODULES"].values():
            (self.folder / package).mkdir()
            (self.folder / package / "__init__.py").touch()

    def environment(self):
        return os.environ | {
            "DJANGO_SETTINGS_MODULE": f"{PACKAGE}.settings",
            "SETUP_SETTINGS": json.dumps(self.settings),
            "PYTHONPATH": os.pathsep.join([str(ROOT), str(self.folder)]),
            "CELERY_BROKER_URL": self._broker_url,
            "HOME": str(self.folder),
            "CONCORD_ISOLATE_TESTS": "1" if self.isolates_tests else "0",
        }

    def python(self, *arguments):
        done = subprocess.run(
            [sys.executable, *arguments],
            cwd=self.folder,
            env=self.environment(),
            capture_output=True,
            text=True,
            timeout=TIMEOUT_S,
            check=False,
        )
        assert done.returncode == 0, done.stdout + done.stderr
        return done

    def passes(self, scenario):
        """Run a function of `project/scenarios.py` and assert that no step failed."""
        done = self.python("-m", f"{PACKAGE}.scenarios", scenario)
        assert_no_failures(json.loads(done.stdout.splitlines()[-1]))

    @contextmanager
    def served(self, command):
        """Start a web server on the socket that `{fd}` in `command` names; yield its port."""
        with socket.create_server(("127.0.0.1", 0)) as listener:
            arguments = [each.format(fd=listener.fileno()) for each in command]
            server = subprocess.Popen(
                arguments, cwd=self.folder, env=self.environment(), pass_fds=[listener.fileno()]
            )
            port = listener.getsockname()[1]
        try:
            yield port
        finally:
            server.terminate()
            server.wait(60)


@contextmanager
def new_project(folder, database):
    """Yield a project with its own Redis. `database` is a context manager that creates one."""
    redis = OwnRedis(folder, "--appendonly", "yes")
    try:
        with database as entry:
            yield Project(folder, redis.url.removesuffix("/0"), entry)
    finally:
        redis.kill()


def assert_no_failures(failures):
    assert not failures, "\n".join(f"{step}:\n{text}" for step, text in failures.items())
