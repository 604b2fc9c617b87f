"""Describe the interface that has no Python name: settings, options, tasks, commands and routes.

Every function yields (name, description) pairs. Keyword options and settings are not visible in a
signature, so each one is tried with an example value and yielded only if it is accepted.
"""

import argparse
import inspect
import re
from contextlib import suppress
from copy import deepcopy
from datetime import UTC, datetime
from functools import partial
from importlib import import_module
from inspect import Parameter
from pathlib import Path

from celery import current_app
from django.apps import apps
from django.contrib.auth.models import Group
from django.core.checks import run_checks
from django.core.management import load_command_class
from django.test import override_settings
from django.urls import URLResolver

import coordination
from coordination.exceptions import CoordinationError
from tests.released import signatures

SECRET = "s" * 32
BASE64_KEY = "A" * 43 + "="
# The checks that are run read settings only, so nothing connects to these addresses.
REDIS = "redis://127.0.0.1:1/1"
TIMEOUTS = {"CONNECT": 1, "DEADLINE": 2}
ROUTED = ("lock", "semaphore", "election", "barrier", "optimistic", "counter", "queue", "ring")
REQUIRED = {
    "NODE": "orders",
    "STORES": {
        "redis": {"BACKEND": "redis", "LOCATION": REDIS},
        "database": {"BACKEND": "database", "USING": "default"},
        "zookeeper": {"BACKEND": "zookeeper", "LOCATION": "127.0.0.1:1"},
        "rabbitmq": {"BACKEND": "rabbitmq", "LOCATION": "amqp://127.0.0.1:1/"},
    },
    "HTTP_PARTICIPANTS": {"pay.*": {"URL": "https://127.0.0.1:1/", "KEYS": {"a": SECRET}}},
    "HTTP_CALLERS": {"shop": {"KEYS": {"a": SECRET}, "PARTICIPANTS": ["pay.*"]}},
}
CALLER = {"KEYS": {"a": "c" * 32}, "TASKS": ["coordination.counter.*"], "NAMES": ["shop:*"]}
WEBHOOK = {"URL": "https://127.0.0.1:1/", "SECRET": f"whsec_{BASE64_KEY}"}
EMAIL = {"TO": ["ops@example.com"]}
LOGIN = {"USERNAME": "ada", "PASSWORD": SECRET}
# The required keys of optional tables.
TABLES = {
    ("SIGNING",): {"KEYS": {"a": "o" * 32}},
    ("SIGNING", "CALLERS", "shop"): CALLER,
    ("ENCRYPTION",): {"KEYS": {"a": BASE64_KEY}},
    ("ALERTS",): {"EMAIL": EMAIL},
    ("ALERTS", "WEBHOOK"): WEBHOOK,
}
SETTINGS = {
    (): {
        **REQUIRED,
        "DEFAULT": "database",
        "ROUTES": [(primitive, "ledger:*", "redis") for primitive in ROUTED],
        "PARTICIPANTS": [("stock.*", "orders")],
        "PEERS": {"shop": {"a": SECRET}},
        "CONTINUATIONS": ["reports.*"],
        "DURABLE_DATABASES": ["default"],
        "ATOMIC_DATABASES": ["default"],
        "CELERY_OUTBOX": ["shop.*", "!shop.tasks.alert"],
        "NEVER_PREPARE": ["default"],
        "UNSAFE_SEQUENTIAL_COMMIT": False,
        "METRICS_TOKEN": SECRET,
        "FAILPOINTS": False,
        "REDACT": "password",
        "READ_ONLY": True,
        "CREATE_GROUPS": False,
        "TRUSTED_PROXIES": ["10.0.0.0/24"],
        "AUDIT_KEYS": {"a": SECRET},
    }
    | {"OP_ID_TTL": 86400, "ENVELOPE_TTL": 3600, "HISTORY": 86400},
    ("STORES", "redis"): {"PREFIX": "staging"},
    ("STORES", "redis", "OPTIONS"): TIMEOUTS | LOGIN,
    ("STORES", "database", "OPTIONS"): TIMEOUTS | {"LOCATION": "locks.sqlite3"},
    ("STORES", "zookeeper", "OPTIONS"): TIMEOUTS
    | LOGIN
    | {"SESSION": 10, "AUTH": "digest", "ACL": ["sasl:ops"], "TLS": True}
    | {"CA": __file__, "CERTIFICATE": __file__, "KEY": __file__},
    ("STORES", "rabbitmq", "OPTIONS"): TIMEOUTS | LOGIN,
    ("LOCKS",): {"TTL": 30, "WAIT": None, "MAX_HOLD": 3600},
    ("QUEUES",): {"VISIBILITY": 30, "MAX_ATTEMPTS": 5, "BACKOFF": 1, "BACKOFF_MAX": 600}
    | {"DEDUP_WINDOW": 300, "BODY_BYTES_MAX": 1024},
    ("TRANSACTIONS",): {"USING": "default", "REGISTER": "zookeeper", "MAILBOX": "redis"}
    | {"DEADLINE": 10, "PATIENCE": 2, "POLL": 1, "RETENTION": 604800, "STUCK": 30}
    | {"BRANCHES_PER_MESSAGE": 1, "ARGUMENTS_BYTES_MAX": 1024},
    ("CONSENSUS",): {"ACCEPTORS": ["redis", "database", "zookeeper"], "DEADLINE": 2},
    ("HTTP_PARTICIPANTS", "pay.*"): {"TIMEOUT": 5, "CA": "ca.pem", "PLAIN_HTTP": True},
    ("SIGNING",): TABLES["SIGNING",] | {"UNSIGNED": "log"},
    ("SIGNING", "CALLERS", "shop"): CALLER | {"ACTIONS": ["force_release_lock"]},
    ("ENCRYPTION",): TABLES["ENCRYPTION",] | {"ENCRYPT": False, "PEERS": ["shop"]},
    ("ALERTS",): {"DASHBOARD_URL": "https://127.0.0.1:1/", "TIMEOUT": 5, "MAX_ATTEMPTS": 3},
    ("ALERTS", "WEBHOOK"): WEBHOOK | {"CA": "ca.pem", "PLAIN_HTTP": True},
    ("ALERTS", "EMAIL"): EMAIL | {"FROM": "concord@example.com"},
}
CACHE_OPTIONS = {
    "WriteNotifyCache": TIMEOUTS
    | {"MAX_STALENESS": 0.25, "ON_STALE": "serve", "COPY": "frozen", "NOTIFY": "auto"}
    | {"L1": {"MAX_ENTRIES": 10, "MAX_BYTES": 1024}, "MAX_ENTRIES": 10, "CULL_FREQUENCY": 3}
    | {"VALUE_BYTES_MAX": 1024, "LEASE": 10, "SERVE_STALE_FOR": 5, "PROTOCOL": 2}
    | {"SERIALIZER": "django_redis.serializers.json.JSONSerializer"}
    | {"COMPRESSOR": "django_redis.compressors.zlib.ZlibCompressor"}
    | LOGIN
    | {"SOCKET_TIMEOUT": 2, "SOCKET_CONNECT_TIMEOUT": 1, "PICKLE_VERSION": 4}
    | {"IGNORE_EXCEPTIONS": True, "CLOSE_CONNECTION": True, "REPLICA_READ_ONLY": True}
    | {"CLIENT_CLASS": "django_redis.client.DefaultClient", "REDIS_CLIENT_KWARGS": {}}
    | {"CONNECTION_POOL_KWARGS": {"max_connections": 5}},
    "WriteBackCache": {
        "SOURCE": f"{__name__}.Source",
        "DURABILITY": "memory",
        "JOURNAL": {"HIGH_WATER": 10, "WHEN_FULL": "reject", "WAIT": 1},
    },
    "WriteMigrateCache": {"OWNER": "home", "READS": "steal", "OWNER_LEASE": 1},
}
QUEUE_OPTIONS = {"ATOMIC": "default", "TIMEOUT": 60, "POOL": "processes", "MAX_LENGTH": 100}
QUEUE_OPTIONS |= {"VISIBILITY": 30, "MAX_ATTEMPTS": 5, "DEAD_LETTER": "dead"}
QUEUE_OPTIONS |= {"BACKOFF": 1, "BACKOFF_MAX": 600, "RETRY_ON": []}
QUEUE_OPTIONS |= {"MAX_TASKS_PER_CHILD": 100, "MAX_MEMORY_PER_CHILD": 500_000}
BACKEND_OPTIONS = QUEUE_OPTIONS | {"USING": "database", "ACCEPT_FROM": ["shop"]}
INVALID_SETTINGS = {"concord.E001", "concord.E050", "concord.E060"}


class Source:
    def store(self, batch): ...

    def delete(self, batch): ...


def _valid(**settings):
    with override_settings(**settings):
        return not INVALID_SETTINGS & {message.id for message in run_checks(tags=["concord"])}


def _accepted(examples, is_valid):
    """Return the accepted keys. The checks are slow, so all keys are first tried together."""
    if is_valid(examples):
        return list(examples)
    return [key for key, value in examples.items() if is_valid({key: value})]


def _valid_table(path, keys):
    whole = table = deepcopy(REQUIRED)
    for depth, part in enumerate(path, 1):
        table = table.setdefault(part, deepcopy(TABLES.get(path[:depth], {})))
    table.update(keys)
    return _valid(COORDINATION=whole)


def _valid_cache(backend, keys):
    required = {key: it for key, it in CACHE_OPTIONS[backend].items() if key == "SOURCE"}
    entry = {"BACKEND": f"coordination.caches.{backend}", "LOCATION": REDIS}
    entry |= {"KEY_PREFIX": "-".join(keys), "OPTIONS": required | keys}
    return _valid(CACHES={"default": entry})


def _valid_task_backend(options):
    from coordination.django_tasks import QueueBackend

    with override_settings(COORDINATION=REQUIRED | {"DEFAULT": "database"}):
        return not QueueBackend("default", {"OPTIONS": options}).check()


def _valid_task_queue(options):
    return _valid_task_backend({"QUEUES": {"default": options}})


def settings():
    for path, examples in SETTINGS.items():
        for key in _accepted(examples, partial(_valid_table, path)):
            yield "/".join(("COORDINATION", *path, key)), ""
    for backend, examples in CACHE_OPTIONS.items():
        for key in _accepted(examples, partial(_valid_cache, backend)):
            yield f"{backend}/OPTIONS/{key}", ""
    for key in _accepted(BACKEND_OPTIONS, _valid_task_backend):
        yield f"QueueBackend/OPTIONS/{key}", ""
    for key in _accepted(QUEUE_OPTIONS, _valid_task_queue):
        yield f"QueueBackend/OPTIONS/QUEUES/default/{key}", ""


def options():
    c = coordination
    party = {"using": "database", "owner": "ada", "metadata": {"a": 1}}
    lease = party | {"ttl": 5, "wait": 1, "renew": False, "max_hold": 60}
    exclusive = [*lease.items(), ("shared", True)]
    declaration = {"visibility": 30, "max_attempts": 5, "dead_letter": "dead", "max_length": 100}
    declaration |= {"backoff": 1, "backoff_max": 600}
    message = {"headers": {"a": 1}, "priority": 1, "delay": 1, "group": "g", "dedup_id": "d"}
    message |= {"expires": 60, "eta": datetime(2000, 1, 1, tzinfo=UTC)}
    transaction = {"deadline": 5, "key": "k", "wait": False, "then": None, "register": "database"}
    protocols = [("protocol", name) for name in ("2pc", "3pc", "saga")]
    on_busy = [("on_busy", name) for name in ("wait", "raise", "skip", "retry")]
    calls = {
        "lock": (lambda **it: c.lock("a", **it), [*exclusive, ("reentrant", True)]),
        "multilock": (lambda **it: c.multilock("a", "b", **it), exclusive),
        "locked": (lambda **it: c.locked("a", **it), exclusive + on_busy),
        "semaphore": (lambda **it: c.semaphore("a", permits=2, **it), lease.items()),
        "election": (lambda **it: c.election("a", **it), [*party.items(), ("ttl", 5)]),
        "barrier": (lambda **it: c.barrier("a", parties=2, **it), party.items()),
        "queue": (lambda **it: c.queue("a", **it), declaration.items()),
        "queue.redeclare": (lambda **it: c.queue("b").redeclare(**it), declaration.items()),
        "queue.publish": (lambda **it: c.queue("c").publish(1, **it), message.items()),
        "distributed_transaction": (
            lambda **it: c.distributed_transaction("a", **it),
            [*transaction.items(), *protocols],
        ),
    }
    for name, (call, examples) in calls.items():
        for key, value in examples:
            with suppress(CoordinationError, TypeError, AttributeError):
                call(**{key: value})
                yield f"{name}({key}={value!s})", ""


def tasks():
    for name, task in current_app.tasks.items():
        if name.startswith("coordination."):
            # A JSON task takes *args and validates them against a signature in its header.
            enclosed = [it.cell_contents for it in getattr(task.__header__, "__closure__", 0) or ()]
            declared = [each for each in enclosed if isinstance(each, inspect.Signature)]
            signature = declared[0] if declared else inspect.signature(task.run)
            yield name, signatures.describe(signature.parameters.values())


def task_responses():
    responses = []

    def call(name, *args, **kwargs):
        task = current_app.tasks.get(f"coordination.{name}")
        response = task.apply(("example", *args), kwargs).result if task else {}
        responses.append((name, response if isinstance(response, dict) else {}))
        return responses[-1][1]

    grant = call("lock.acquire", ttl=60).get("grant")
    call("lock.info")
    for operation in ("renew", "release", "renew"):
        call(f"lock.{operation}", grant=grant)
    call("lock.force_release", actor="ada", reason="to record the response")
    call("counter.add", 2)
    call("counter.add", -3, minimum=0)
    call("counter.get")
    call("counter.compare_and_set", 2, 3)
    call("counter.delete")
    for operation in ("ack", "nack"):
        call("queue.publish", {"a": 1})
        messages = call("queue.reserve").get("messages", ())
        call(f"queue.{operation}", [message.get("receipt") for message in messages])
    for name, response in responses:
        for key, value in response.items():
            yield f"{name} ({response.get('code')}) {key}", ""
            if isinstance(value, list) and value and isinstance(value[0], dict):
                yield from (
                    (f"{name} ({response.get('code')}) {key}[].{it}", "") for it in value[0]
                )


def commands():
    """Describe each subcommand as a signature, so that a new required flag counts as a break."""
    parser = load_command_class("coordination", "concord").create_parser("manage.py", "concord")
    (subparsers,) = [it for it in parser._actions if isinstance(it, argparse._SubParsersAction)]
    # Django's options differ between its versions. Those that are kept stand for all.
    django_options = {it.dest for it in parser._get_optional_actions()} - {"help", "settings"}
    for name, subparser in subparsers.choices.items():
        parameters = []
        for index, action in enumerate(subparser._get_positional_actions(), 1):
            default = Parameter.empty if action.nargs in (None, "+") else ...
            parameters.append(Parameter(f"arg{index}", Parameter.POSITIONAL_ONLY, default=default))
            yield f"{name} arg{index}{'...' * (action.nargs in ('*', '+'))}", ""
            yield from ((f"{name} arg{index}={choice}", "") for choice in action.choices or ())
        for action in subparser._get_optional_actions():
            for flag in () if action.dest in django_options else action.option_strings:
                default = Parameter.empty if action.required else ...
                keyword = flag.replace("-", "_")
                parameters.append(Parameter(keyword, Parameter.KEYWORD_ONLY, default=default))
                yield f"{name} {flag}{'=' * (action.nargs != 0)}", ""
                yield from ((f"{name} {flag}={choice}", "") for choice in action.choices or ())
        yield name, signatures.describe(parameters)


def routes():
    def walk(patterns, namespace, prefix):
        for each in patterns:
            path = f"{prefix}{each.pattern}"
            if isinstance(each, URLResolver):
                inner = f"{namespace}:{each.namespace}" if each.namespace else namespace
                yield from walk(each.url_patterns, inner, path)
            else:
                yield f"{namespace}:{each.name} /{path}"

    for name in ("coordination.http.urls", "coordination.metrics.urls", "dashboard.urls"):
        module = import_module(name)
        yield from ((f"{name} {it}", "") for it in walk(module.urlpatterns, module.app_name, ""))
    application = import_module("dashboard.routing").websocket_application
    while not hasattr(application, "routes"):
        application = getattr(application, "application", None) or application.inner
    for route in application.routes:
        yield f"dashboard.routing.websocket_application /{route.pattern}", ""


def check_ids():
    for path in Path(coordination.__file__).parent.rglob("*.py"):
        yield from (
            (it, "") for it in re.findall(r'"(?:concord\.)?([EWI]\d{3})"', path.read_text())
        )


def permissions():
    for model in apps.get_app_config("coordination").get_models():
        meta = model._meta
        yield from ((f"{verb}_{meta.model_name}", "") for verb in meta.default_permissions)
        yield from ((codename, "") for codename, _ in meta.permissions)
    for group, codename in Group.objects.values_list("name", "permissions__codename"):
        yield f"{group}: {codename}", ""


SECTIONS = (settings, options, tasks, task_responses, commands, routes, check_ids, permissions)
