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
from functools import reduce
from importlib import import_module
from inspect import Parameter
from pathlib import Path

from celery import current_app
from django.apps import apps
from django.core.checks import run_checks
from django.core.management import load_command_class
from django.test import override_settings
from django.urls import URLResolver

import coordination
from coordination.exceptions import CoordinationError
from tests.released import signatures

SECRET = "s" * 32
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
SETTINGS = {
    (): {
        **REQUIRED,
        "DEFAULT": "database",
        "ROUTES": [(primitive, "ledger:*", "redis") for primitive in ROUTED],
        "PARTICIPANTS": [("stock.*", "orders")],
        "PEERS": {"shop": {"a": SECRET}},
        "CONTINUATIONS": ["reports.*"],
        "METRICS_TOKEN": SECRET,
        "FAILPOINTS": False,
    }
    | {"OP_ID_TTL": 86400, "ENVELOPE_TTL": 3600, "HISTORY": 86400},
    ("STORES", "redis", "OPTIONS"): TIMEOUTS,
    ("STORES", "database", "OPTIONS"): TIMEOUTS | {"LOCATION": "locks.sqlite3"},
    ("STORES", "zookeeper", "OPTIONS"): TIMEOUTS | {"SESSION": 10},
    ("STORES", "rabbitmq", "OPTIONS"): TIMEOUTS,
    ("LOCKS",): {"TTL": 30, "WAIT": None, "MAX_HOLD": 3600},
    ("QUEUES",): {"VISIBILITY": 30, "MAX_ATTEMPTS": 5, "BACKOFF": 1, "BACKOFF_MAX": 600}
    | {"DEDUP_WINDOW": 300, "BODY_BYTES_MAX": 1024},
    ("TRANSACTIONS",): {"USING": "default", "REGISTER": "zookeeper", "MAILBOX": "redis"}
    | {"DEADLINE": 10, "PATIENCE": 2, "POLL": 1, "RETENTION": 604800, "STUCK": 30}
    | {"BRANCHES_PER_MESSAGE": 1, "ARGUMENTS_BYTES_MAX": 1024},
    ("CONSENSUS",): {"ACCEPTORS": ["redis", "database", "zookeeper"], "DEADLINE": 2},
    ("HTTP_PARTICIPANTS", "pay.*"): {"TIMEOUT": 5, "CA": "ca.pem", "PLAIN_HTTP": True},
}
CACHE_OPTIONS = {
    "WriteNotifyCache": TIMEOUTS
    | {"MAX_STALENESS": 0.25, "ON_STALE": "serve", "COPY": "frozen", "NOTIFY": "auto"}
    | {"L1": {"MAX_ENTRIES": 10, "MAX_BYTES": 1024}, "MAX_ENTRIES": 10, "CULL_FREQUENCY": 3}
    | {"VALUE_BYTES_MAX": 1024, "LEASE": 10, "SERVE_STALE_FOR": 5, "PROTOCOL": 2}
    | {"SERIALIZER": "django_redis.serializers.json.JSONSerializer"}
    | {"COMPRESSOR": "django_redis.compressors.zlib.ZlibCompressor"},
    "WriteBackCache": {
        "SOURCE": f"{__name__}.Source",
        "DURABILITY": "memory",
        "JOURNAL": {"HIGH_WATER": 10, "WHEN_FULL": "reject", "WAIT": 1},
    },
    "WriteMigrateCache": {"OWNER": "home", "READS": "steal", "OWNER_LEASE": 1},
}
INVALID_SETTINGS = {"concord.E001", "concord.E050", "concord.E060"}


class Source:
    def store(self, batch): ...

    def delete(self, batch): ...


def _valid(**settings):
    with override_settings(**settings):
        return not INVALID_SETTINGS & {message.id for message in run_checks(tags=["concord"])}


def settings():
    for path, examples in SETTINGS.items():
        for key, value in examples.items():
            whole = deepcopy(REQUIRED)
            reduce(lambda table, part: table.setdefault(part, {}), path, whole)[key] = value
            if _valid(COORDINATION=whole):
                yield "/".join(("COORDINATION", *path, key)), ""
    for backend, examples in CACHE_OPTIONS.items():
        required = {"SOURCE": examples["SOURCE"]} if "SOURCE" in examples else {}
        entry = {"BACKEND": f"coordination.caches.{backend}", "LOCATION": REDIS}
        for key, value in examples.items():
            options = {"KEY_PREFIX": key, "OPTIONS": required | {key: value}}
            if _valid(CACHES={"default": entry | options}):
                yield f"{backend}/OPTIONS/{key}", ""


def options():
    c = coordination
    party = {"using": "database", "owner": "ada", "metadata": {"a": 1}}
    lease = party | {"ttl": 5, "wait": 1, "renew": False, "max_hold": 60}
    exclusive = [*lease.items(), ("shared", True)]
    declaration = {"visibility": 30, "max_attempts": 5, "dead_letter": "dead", "max_length": 100}
    message = {"headers": {"a": 1}, "priority": 1, "delay": 1, "group": "g", "dedup_id": "d"}
    message |= {"expires": 60, "eta": datetime(2000, 1, 1, tzinfo=UTC)}
    transaction = {"deadline": 5, "key": "k", "wait": False, "then": None, "register": "database"}
    protocols = [("protocol", name) for name in ("2pc", "3pc", "saga")]
    on_busy = [("on_busy", name) for name in ("wait", "raise", "skip", "retry")]
    calls = {
        "lock": (lambda **it: c.lock("a", **it), exclusive),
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
    for name, subparser in subparsers.choices.items():
        parameters = []
        for index, action in enumerate(subparser._get_positional_actions(), 1):
            default = Parameter.empty if action.nargs in (None, "+") else ...
            parameters.append(Parameter(f"arg{index}", Parameter.POSITIONAL_ONLY, default=default))
            yield f"{name} arg{index}{'...' * (action.nargs in ('*', '+'))}", ""
            yield from ((f"{name} arg{index}={choice}", "") for choice in action.choices or ())
        for action in subparser._get_optional_actions():
            for flag in action.option_strings:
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
        yield from ((it, "") for it in re.findall(r'"(?:concord\.)?([EW]\d{3})"', path.read_text()))


def permissions():
    for model in apps.get_app_config("coordination").get_models():
        meta = model._meta
        yield from ((f"{verb}_{meta.model_name}", "") for verb in meta.default_permissions)
        yield from ((codename, "") for codename, _ in meta.permissions)


SECTIONS = (settings, options, tasks, task_responses, commands, routes, check_ids, permissions)
