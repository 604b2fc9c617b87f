"""Stores and client libraries load on first use. Each test starts a process that has none yet."""

import json
import os
import secrets
import subprocess
import sys
from fnmatch import filter as matching

import pytest

SETTINGS = """
import environ
SECRET_KEY = "first use"
DATABASES = {{"default": environ.Env().db("DATABASE_URL")}}
INSTALLED_APPS = [
    "django.contrib.auth", "django.contrib.contenttypes", "coordination",
]
COORDINATION = {{"NODE": "first-use", **{coordination!r}}}
"""
OTHER_STORES = [
    "redis", "hiredis", "django_redis", "kazoo", "cryptography", "coordination.caches.backends",
    *(f"coordination.*.stores.{each}" for each in ("redis", "sqlite", "rabbitmq", "zookeeper")),
]  # fmt: skip
LOCK_STORE = "coordination.locks.stores.postgresql"
OTHER_PRIMITIVES = [f"coordination.{each}.stores.postgresql" for each in ("counters", "queues")]

CELERY = ["celery", "kombu", "billiard", "amqp"]
ENGINES = [
    "coordination.participants",
    "coordination.*.api",
    "coordination.*.client",
    "coordination.*.observe.projection",
    "coordination.*.stores.backends",
    "coordination.connections.postgresql.pool",
    "coordination.health.doctor.database",
    "coordination.fencing.model",
    "coordination.versions.model",
    "coordination.workers.celery",
    "coordination.workers.heartbeats",
    "coordination.workers.supervisor",
    *(f"coordination.{each}.core.types" for each in ("locks", "queues", "transactions")),
]


@pytest.fixture
def run(process_environment, tmp_path):
    """Run a program after `django.setup()`, and return the names of the modules it then has."""

    def run(program, *, redis=False, before=""):
        stores = {
            "db": {"BACKEND": "database"},
            "redis": {"BACKEND": "redis", "LOCATION": os.environ["REDIS_URL"]},
        }
        coordination = {"STORES": stores, "DEFAULT": "redis"} if redis else {}
        (tmp_path / "first_use.py").write_text(SETTINGS.format(coordination=coordination))
        path = os.pathsep.join([str(tmp_path), process_environment.get("PYTHONPATH", "")])
        lines = [
            before,
            "import django, json, os, sys, threading",
            "django.setup()",
            f"import coordination; NAME = 'test:{secrets.token_hex(4)}'",
            program,
            "print(json.dumps(list(sys.modules)))",
        ]
        done = subprocess.run(
            [sys.executable, "-c", "\n".join(lines)],
            env=process_environment | {"DJANGO_SETTINGS_MODULE": "first_use", "PYTHONPATH": path},
            capture_output=True,
            text=True,
            check=False,
        )
        assert done.returncode == 0, done.stderr
        return json.loads(done.stdout.splitlines()[-1])

    return run


def among(modules, patterns):
    return [module for pattern in patterns for module in matching(modules, pattern)]


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("redis", [False, True])
def test_setup_loads_no_store(run, redis):
    assert among(run("", redis=redis), [*OTHER_STORES, *OTHER_PRIMITIVES, LOCK_STORE]) == []


def test_setup_admin_and_checks_load_neither_celery_nor_an_engine(run):
    before = """
import first_use
first_use.INSTALLED_APPS += ["django.contrib.admin"]
"""
    program = """
assert "coordination.admin" in sys.modules
from django.core import checks
checks.run_checks()
"""

    assert among(run(program, before=before), [*CELERY, *ENGINES]) == []


HAS_RECEIVERS = """
from celery import signals
found = {
    receiver.__module__.rpartition(".")[2]
    for signal in (signals.celeryd_after_setup, signals.task_prerun, signals.worker_ready)
    for receiver in signal._live_receivers(None)
}
assert found >= {
    "broker_liveness", "heartbeat", "hooks", "worker", "connection_reuse", "default_routes",
}, found
"""
NEW_APP = "from celery import Celery; app = Celery('shop', broker='memory://')"
USES_APP = """
import celery
from concurrent.futures import ThreadPoolExecutor
assert ThreadPoolExecutor().submit(lambda: celery.current_app.main).result() == app.main
assert app.amqp.router.route({}, "coordination.lock.acquire")["queue"].name == "first-use.call"
"""


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize(
    ("before", "after"),
    [
        pytest.param("", NEW_APP, id="app after setup"),
        pytest.param(NEW_APP, "", id="app before setup"),
        pytest.param("import celery", NEW_APP, id="import before setup"),
        pytest.param(
            "import first_use; first_use.CELERY_BROKER_URL = 'memory://'",
            "from celery import current_app as app",
            id="settings only",
        ),
    ],
)
def test_celery_app_gets_routes_and_receivers_whenever_it_is_created(run, before, after):
    run(f"{after}{HAS_RECEIVERS}{USES_APP}", before=before)


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize(
    "module",
    [
        "locks.decorators",
        "participants",
        "transactions.api",
        "transactions.block.api",
        "transactions.client.read_fence",
        "transactions.deciding.waiting_statements",
    ],
)
def test_engine_imports_celery_only_while_other_threads_must_wait(run, module):
    program = f"""
class Guard:
    def find_spec(self, name, *_):
        assert name != "celery" or "coordination.connections.celery.names" in sys.modules

sys.meta_path.insert(0, Guard())
import coordination.{module}
"""
    run(program)


def test_celery_app_without_fixups_gets_the_receivers(run):
    run(f"from celery import Celery; Celery('shop', fixups=[]).finalize(){HAS_RECEIVERS}")


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize(
    "lookup",
    [
        "registry.lookup('concord.queue.publish:orders')",
        "registry.registered()['concord.counter.add']",
        "effect_providers.provider_of('counter')",
    ],
)
def test_built_in_participants_load_on_first_use(run, lookup):
    run(f"from coordination.transactions.participants import effect_providers, registry; {lookup}")


def test_setup_loads_neither_sqlite_nor_the_clients_of_the_built_in_participants(run):
    program = """
clients = {"coordination.queues.api", "coordination.counters.api"}
assert not {"sqlite3", *clients} & {*sys.modules}
coordination.distributed_transaction(NAME, deadline=5)
assert clients <= {*sys.modules}
"""
    run(program)


def test_system_checks_load_no_store_that_is_not_configured(run):
    modules = run("from django.core.management import call_command; call_command('check')")

    assert among(modules, [*OTHER_STORES, *OTHER_PRIMITIVES, LOCK_STORE]) == []


def test_postgresql_lock_loads_only_its_own_store(run):
    modules = run("coordination.lock(NAME).acquire().release()")

    assert LOCK_STORE in modules
    assert among(modules, [*OTHER_STORES, *OTHER_PRIMITIVES]) == []


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize(
    ("build", "call"),
    [
        ("lock(NAME)", "acquire().release()"),
        ("counter(NAME)", "add(1)"),
        ("queue(NAME)", "publish(1)"),
    ],
)
def test_store_is_loaded_before_the_first_call_starts(run, build, call):
    program = f"""
handle = coordination.{build}
before = set(sys.modules)
handle.{call}
late = [name for name in set(sys.modules) - before if name.startswith(("coordination", "redis"))]
assert not late, late
"""
    run(program, redis=True)


def test_transaction_loads_redis_before_its_deadline_starts(run):
    modules = run("coordination.distributed_transaction(NAME, deadline=5)", redis=True)

    assert "coordination.connections.redis.store" in modules


def test_worker_loads_the_configured_stores_before_its_first_task(run):
    program = """
from coordination.workers.celery import worker as celery_worker
celery_worker._import_stores()
"""
    modules = run(program, redis=True)

    assert {LOCK_STORE, *OTHER_PRIMITIVES, "coordination.queues.stores.redis"} <= set(modules)
    assert "coordination.participants" in modules
    assert among(modules, ["coordination.*.stores.sqlite"]) == []


def test_threads_that_start_together_share_one_client(run):
    program = """
from concurrent.futures import ThreadPoolExecutor
from importlib import import_module
from coordination import registry

sys.setswitchinterval(1e-5)
calls = [
    lambda: coordination.lock(NAME).acquire().release(),
    lambda: coordination.counter(NAME).add(1),
    lambda: coordination.queue(NAME).publish(1),
    lambda: import_module("coordination.caches.backends.write_notify"),
    lambda: registry.aconnection("redis"),
    *[lambda: registry.redis_store("redis")] * 3,
]
start = threading.Barrier(len(calls))
with ThreadPoolExecutor(len(calls)) as pool:
    results = list(pool.map(lambda call: (start.wait(), call())[1], calls))
assert results[-3:] == [registry.redis_store("redis")] * 3
"""
    run(program, redis=True)


def test_child_forked_during_another_threads_import_can_use_the_store(run):
    program = """
import signal, time
CLIENT = "coordination.connections.redis.store"
importing = threading.Event()

class SlowDisk:
    # Unlike a finder, a trace function runs without the global import lock, which a fork takes.
    def __call__(self, frame, event, argument):
        if frame.f_globals.get("__name__") == CLIENT and not importing.is_set():
            importing.set()
            time.sleep(0.5)

threading.settrace(SlowDisk())
threading.Thread(target=coordination.lock, args=[NAME]).start()
assert importing.wait(60)
if (pid := os.fork()) == 0:
    signal.alarm(60)
    coordination.lock(NAME).acquire().release()
    os._exit(0)
assert os.waitpid(pid, 0)[1] == 0
"""
    run(program, redis=True)


def test_first_use_inside_an_event_loop(run):
    program = """
import asyncio

async def main():
    async with coordination.lock(NAME):
        pass

asyncio.run(main())
"""
    run(program, redis=True)


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("patched", ["before setup", "after setup"])
def test_first_use_in_greenlets(run, patched):
    patch = "from gevent import monkey; monkey.patch_all()"
    program = f"""
{patch if patched == "after setup" else ""}
import gevent

def hold():
    with coordination.lock(NAME):
        gevent.sleep(0.01)

gevent.joinall([gevent.spawn(hold) for _ in range(3)], raise_error=True)
"""
    run(program, redis=True, before=patch if patched == "before setup" else "")


LIST_TWO_DATABASES = """
import first_use
first_use.DATABASES["other"] = dict(first_use.DATABASES["default"])
first_use.COORDINATION["ATOMIC_DATABASES"] = ["default", "other"]
"""
CONNECT = """
from django.db import connection
before = set(sys.modules)
connection.ensure_connection()
assert not (new := [name for name in set(sys.modules) - before if "coordination" in name]), new
"""


def test_the_first_connection_of_listed_databases_spends_no_deadline_on_imports(run):
    modules = run(CONNECT, before=LIST_TWO_DATABASES)

    assert "coordination.transactions.deciding.waiting_statements" in modules
