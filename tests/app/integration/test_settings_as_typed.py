"""A setting, as people type it, works at first use or is reported by `check` with its cause."""

import os
import re
from dataclasses import dataclass
from datetime import timedelta
from decimal import Decimal
from operator import attrgetter
from pathlib import Path
from types import SimpleNamespace
from urllib.parse import urlsplit

import pytest
from django.core.cache import caches
from django.core.checks import run_checks
from django_redis.serializers.json import JSONSerializer

from coordination import conf, registry
from coordination.connections.redis.store import RedisStore
from coordination.exceptions import StoreUnavailable
from coordination.health.doctor import zookeeper_rabbitmq
from coordination.kernel.settings.values import StoreRoute

SECRET = "hunter2"
TOKEN = "t" * 32
PASSWORDS = [SECRET, f"p@{SECRET}", f"p%{SECRET}", f"p%41{SECRET}", f"p/#{SECRET}"]
LOGIN = f"typed:{SECRET}@<host>"
"""`<redis>`, `<zookeeper>` and `<rabbitmq>` stand for the test run's servers, with their logins.
`<host>` is Redis without its login.
"""
LEDGER = (StoreRoute(primitive="lock", pattern="ledger:*", store="database"),)


@dataclass
class Reported:
    id: str
    cause: str


def top(**keys):
    return {"COORDINATION": {"NODE": "orders", **keys}}


def store(entry, alias="main", **keys):
    return top(
        STORES={alias: entry, "database": {"BACKEND": "database"}}, **({"DEFAULT": alias} | keys)
    )


def redis(location, **options):
    return store({"BACKEND": "redis", "LOCATION": location, "OPTIONS": options})


def zookeeper(location):
    return store({"BACKEND": "zookeeper", "LOCATION": location})


def rabbitmq(location):
    entry = {"BACKEND": "rabbitmq", "LOCATION": location}
    return top(STORES={"main": entry, "redis": "redis://<redis>/5"}, DEFAULT="redis")


def sqlite_file(location):
    return store({"BACKEND": "database", "OPTIONS": {"LOCATION": location}})


def service(**keys):
    entry = {"URL": "https://127.0.0.1/", "KEYS": {2026: TOKEN}, **keys}
    return top(HTTP_PARTICIPANTS={"pay.*": entry})


def cache(location="redis://<redis>/6", backend="WriteNotifyCache", beside=(), **options):
    entry = {"BACKEND": f"coordination.caches.{backend}", "LOCATION": location, "OPTIONS": options}
    return top() | {"CACHES": {"default": entry | dict(beside)}}


class Rows:
    def store(self, batch): ...

    def delete(self, batch): ...


def write_back(**options):
    return cache(backend="WriteBackCache", SOURCE=Rows, **options)


DB_5 = {"client.database": 5}
CASES = [
    # Numbers and flags
    (top(LOCKS={"TTL": timedelta(minutes=1)}), {"locks.ttl_ms": 60_000}),
    (top(LOCKS={"TTL": "30", "WAIT": " 0.5\n"}), {"locks.ttl_ms": 30_000, "locks.wait_ms": 500}),
    (
        top(LOCKS={"TTL": Decimal("1.5"), "WAIT": ""}),
        {"locks.ttl_ms": 1500, "locks.wait_ms": 10_000},
    ),
    (top(LOCKS={"WAIT": "None"}), {"locks.wait_ms": None}),
    (top(QUEUES={"MAX_ATTEMPTS": "7"}), {"queues.max_attempts": 7}),
    (top(QUEUES={"BODY_BYTES_MAX": 1e6}), {"queues.body_bytes_max": 1_000_000}),
    (top(FAILPOINTS="true"), {"failpoints": True}),
    (top(FAILPOINTS="False"), {"failpoints": False}),
    (top(FAILPOINTS="0"), {"failpoints": False}),
    (top(METRICS_TOKEN=None), {"metrics_token": None}),
    (top(METRICS_TOKEN=""), {"metrics_token": None}),
    (top(METRICS_TOKEN=f"{TOKEN}\n"), {"metrics_token": TOKEN}),
    (top(LOCKS={"TTL": "30s"}), Reported("E001", "without a unit")),
    (top(LOCKS={"TTL": "0,5"}), Reported("E001", "or a comma")),
    (top(QUEUES={"MAX_ATTEMPTS": "1.000"}), Reported("E001", "only digits")),
    (top(FAILPOINTS="maybe"), Reported("E001", "True or False")),
    (redis(""), Reported("E001", "environment variable")),
    (store("redis://<redis>/5", DEFAULT=""), Reported("E001", "['DEFAULT'] is empty")),
    # Letter case, names and aliases
    ({"COORDINATION": {"node": "a", "locks": {"ttl": 5}}}, {"node": "a", "locks.ttl_ms": 5_000}),
    (top(LOCKS={"TTL": 5, "ttl": 6}), Reported("E001", "two spellings")),
    (store({"backend": "REDIS", "location": "redis://<redis>/5"}), DB_5),
    (store("redis://<redis>/5", DEFAULT=" Database"), {"default": "database"}),
    (top(TRANSACTIONS={"REGISTER": "DATABASE"}), {"transactions.register": "database"}),
    (store({"BACKEND": "postgresql"}), Reported("E001", "Write 'database'")),
    (top(NODE="my_site"), {"node": "my_site"}),
    (top(NODE="orders\n"), {"node": "orders"}),
    (top(NODE="Orders"), Reported("E001", "write 'orders'")),
    (top(NODE="n" * 24), Reported("E001", "It has 24 characters")),
    (top(NODE=""), Reported("E001", "a node name must have 1 to 16")),
    (store("redis://<redis>/5", alias="my-redis"), {"default": "my-redis"}),
    (store("redis://<redis>/5", alias="my redis"), Reported("E001", "letters, digits")),
    # Containers
    (top(ROUTES=[["lock", "ledger:*", "database"]]), {"routes": LEDGER}),
    (top(ROUTES=[("Locks", "ledger:*", "database ")]), {"routes": LEDGER}),
    (top(ROUTES=("lock", "ledger:*", "database")), {"routes": LEDGER}),
    (top(ROUTES={"lock": {"ledger:*": "database"}}), {"routes": LEDGER}),
    (top(ROUTES={("lock", "ledger:*"): "database"}), {"routes": LEDGER}),
    (
        top(ROUTES={(kind, "*", "database") for kind in ("lock", "queue")}),
        Reported("E001", "order"),
    ),
    (top(ROUTES=[("lock", " ledger:*", "database")]), Reported("W021", "Remove the space")),
    (top(PARTICIPANTS={"stock.*": "shop"}), {"participants": (("stock.*", "shop"),)}),
    (top(CONTINUATIONS="a.*, b.*,"), {"continuations": ("a.*", "b.*")}),
    (top(CONTINUATIONS={"b.*", "a.*"}), {"continuations": ("a.*", "b.*")}),
    ({"COORDINATION": ({"NODE": ("orders",)},)}, {"node": "orders"}),
    (top(STORES={"BACKEND": "redis", "LOCATION": "redis://a"}), Reported("E001", "under an alias")),
    # Paths
    (sqlite_file(Path("locks")), {"main.options": {"location": "locks"}}),
    (sqlite_file(Path("/no/such/locks")), Reported("W022", "/no/such")),
    (sqlite_file(None), Reported("W021", "the file 'None'")),
    (service(CA=Path(__file__)), {"service.ca": __file__, "service.keys": {"2026": TOKEN}}),
    (redis("rediss://<redis>/5?ssl_ca_certs=/no/ca.pem"), Reported("W022", "/no/ca.pem")),
    # Redis URLs
    (redis("redis://<redis>/"), Reported("E009", "the Celery broker")),
    (redis("redis://<redis>"), Reported("E009", "the Celery broker")),
    *(
        (redis(f"redis://<redis>{end}"), DB_5)
        for end in ("/5/", "//5", "?db=5", "/5 ", "/5\n", "/5,")
    ),
    *((redis(f"{scheme}://{LOGIN}/5"), DB_5) for scheme in (" redis", "REDIS", "valkey")),
    (redis('"redis://<redis>/5"'), DB_5),
    (redis("valkeys://<redis>/5"), {"main.location": "rediss://<redis>/5"}),
    (redis("redis+sentinel://a, b,/s/5"), {"main.location": "redis+sentinel://a,b/s/5"}),
    (redis([f"redis://{LOGIN}/5"]), DB_5),
    (store(f"redis://{LOGIN}/5"), DB_5),
    (redis([f"redis://{LOGIN}/5"] * 2), Reported("E001", "must be one URL")),
    (redis(f"{LOGIN}/5"), Reported("E001", "no such scheme comes before")),
    (redis("redis://<redis>/0/5"), Reported("W021", "/0/5 is read as database 5")),
    (redis("redis://<redis>/1/1"), Reported("W021", "/1/1 is read as database 11")),
    (redis("redis://<redis>/4?db=5"), Reported("W021", "uses database 5")),
    (redis("redis://<redis>/-1"), Reported("E018", "0 or more")),
    (redis("redis://a,b/5"), Reported("E018", "Name one server")),
    (redis("unix://"), Reported("E018", "socket's file")),
    # Passwords
    *((redis(f"redis://typed:p{char}{SECRET}@<host>/5"), DB_5) for char in ("@", "%40", "%")),
    (redis(f"redis://typed:p%41{SECRET}@<host>/5"), Reported("W021", "write it as %25")),
    (redis(f"redis://typed:p%2541{SECRET}@<host>/5"), DB_5),
    *(
        (redis(f"redis://:p{char}{SECRET}@a/5"), Reported("E018", "percent-encode"))
        for char in "/#"
    ),
    *((redis("redis://<host>/5", USERNAME="typed", PASSWORD=each), DB_5) for each in PASSWORDS),
    (redis(f"redis://{LOGIN}/5", PASSWORD=SECRET), Reported("E001", "in both")),
    # Other backends
    *(
        (zookeeper(hosts), {})
        for hosts in ("<zookeeper>, <zookeeper>", " <zookeeper>", "<zookeeper>,")
    ),
    *(
        (zookeeper(hosts), {})
        for hosts in ("<zookeeper>/", "<zookeeper>/typed", ["<zookeeper>"] * 2)
    ),
    (zookeeper([("a", 1), ("::1", "2"), "/shop"]), {"main.location": "a:1,[::1]:2/shop"}),
    (zookeeper("a:1/shop,b:1/shop"), Reported("W021", "Write the path once")),
    (zookeeper("a:port"), Reported("E150", "host:port")),
    *((rabbitmq(url), {}) for url in ("amqp://<rabbitmq>//", "amqp://<rabbitmq>")),
    *((rabbitmq(url), {}) for url in ("pyamqp://<rabbitmq>//", " AMQP://<rabbitmq>/\n")),
    (rabbitmq("pyamqp://a//;pyamqp://b//"), Reported("E150", "one URL")),
    (store("amqp://a", DEFAULT="database"), Reported("W019", "Set DEFAULT to a Redis store")),
    (
        store("amqp://a", DEFAULT="database", ROUTES={"queue": "main"}),
        Reported("E019", "Set DEFAULT to a Redis store"),
    ),
    (
        store({"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": "redis://a"}),
        Reported("E001", "is a cache backend"),
    ),
    *(
        (store({"BACKEND": path, "LOCATION": "redis://a"}), Reported("E019", "cannot be imported"))
        for path in ("no.such.Store", "fractions.Fraction")
    ),
    (store({"BACKEND": RedisStore, "LOCATION": "redis://<redis>/5"}), DB_5),
    # Caches
    *(
        (cache(location), {"tiers.values.store.database": 6})
        for location in (
            [f"redis://{LOGIN}/6"],
            " VALKEY://<redis>/6, ",
            "redis://<redis>/6,redis://b",
        )
    ),
    (cache("redis://<redis>/0/6"), Reported("W021", "read as database 6")),
    (
        cache("redis://<host>/6", username="typed", PASSWORD=f"p%41{SECRET}"),
        {"options.is_django_redis": True},
    ),
    (cache(CLIENT_CLASS="django_redis.client.DefaultClient"), {"options.is_django_redis": True}),
    (
        cache(ON_STALE="SERVE", notify=" Update"),
        {"options.on_stale": "serve", "options.notify": "update"},
    ),
    (
        cache(L1={"MAX_ENTRIES": "1000"}, PROTOCOL="3"),
        {"options.entries_max": 1000, "options.protocol": 3},
    ),
    (cache(L1={"max_bytes": "4096"}, NOTIFY=""), {"options.bytes_max": 4096}),
    (cache(L1="false"), Reported("E050", '"MAX_STALENESS": 0')),
    (cache(MAX_STALENESS=0), {"options.near": False, "tiers.max_staleness_s": 0}),
    (cache(SOCKET_TIMEOUT="5"), {"options.deadline_ms": 5_000}),
    (cache(IGNORE_EXCEPTIONS="false"), {"cache.ignores_outages": False}),
    (cache(SERIALIZER=JSONSerializer, COMPRESSOR=""), {"options.compressor": None}),
    (cache(SERIALIZER="collections.UserDict"), Reported("E050", "dumps() and loads()")),
    (cache(beside={"MAX_STALENESS": 5}), Reported("E050", "Move it into 'OPTIONS'")),
    (cache(beside={"key_prefix": "a"}), Reported("E050", "reads only 'KEY_PREFIX'")),
    (
        cache(backend="WriteMigrateCache", OWNER="Home", READS="FORWARD"),
        {"tiers.bypasses_copies": True},
    ),
    (cache(backend="WriteMigrateCache", OWNER="math.pi"), Reported("E050", "not a function")),
    (
        write_back(DURABILITY="Memory", journal={"high_water": "10"}),
        {"tiers.journal_options.durability": "memory", "tiers.journal_options.high_water": 10},
    ),
    # The setting's name
    *(
        ({"COORDINATION": {}, name: {"STORES": {}}}, Reported("E020", f"{name} has no effect"))
        for name in ("CONCORD", "COORDINATON", "DJANGO_CONCORD", "CONCORD_SETTINGS")
    ),
    (top() | {"CONCORD": {"STORES": {}}}, Reported("E020", "ignores STORES")),
    (top() | {"CONCORD_STORES": {}}, Reported("E020", "CONCORD_STORES has no effect")),
    (top() | {"CONCORD": {"NODE": "orders", "SPEED": 2}, "CONCORD_NODE": "orders"}, {}),
]


@pytest.fixture(scope="module")
def redis_address():
    """Yield the address of the run's Redis, with an account that takes all the passwords."""
    location = os.environ["REDIS_URL"]
    admin = RedisStore("admin", location)
    admin.call("ACL", "SETUSER", "typed", "on", "~*", "&*", "+@all", *(f">{p}" for p in PASSWORDS))
    yield urlsplit(location).netloc.rpartition("@")[2]
    admin.call("ACL", "DELUSER", "typed")
    admin.close()


@pytest.fixture
def with_addresses(request):
    """Return a function that fills in the addresses. A server is started only if it is named."""
    addresses = {
        "<redis>": lambda: urlsplit(os.environ["REDIS_URL"]).netloc,
        "<host>": lambda: request.getfixturevalue("redis_address"),
        "<zookeeper>": lambda: request.getfixturevalue("zookeeper_hosts"),
        "<rabbitmq>": lambda: urlsplit(request.getfixturevalue("rabbitmq_url")).netloc,
    }

    def fill(value):
        if isinstance(value, dict):
            return {key: fill(item) for key, item in value.items()}
        if isinstance(value, list):
            return [fill(item) for item in value]
        for name, address in addresses.items():
            if isinstance(value, str) and name in value:
                value = value.replace(name, address())
        return value

    return fill


def first_use(typed):
    """Use the cache or the store `main`, and return everything that a case can look at."""
    parsed = conf.current()
    found = SimpleNamespace(**{name: getattr(parsed, name) for name in parsed.__slots__})
    found.main, found.service = parsed.stores.get("main"), parsed.http_service("pay.in")
    entry = typed["COORDINATION"]["STORES"]["main"] if found.main else None
    if "CACHES" in typed:
        found.cache = caches["default"]
        found.tiers, found.options = found.cache.tiers, found.cache.tiers.options
        assert found.cache.get("missing") is None
    elif "<zookeeper>" in str(entry) or "<rabbitmq>" in str(entry):
        probe = zookeeper_rabbitmq.probe(found.main.backend, "main")
        assert probe.answered, probe.detail
    elif re.search("<redis>|<host>", str(entry)) and found.main.location.startswith("redis://"):
        found.client = registry.redis_store("main")
        assert found.client.call("PING") == b"PONG"
        found.client.close()
    return found


@pytest.mark.parametrize(("typed", "expected"), CASES)
def test_setting_works_or_check_names_the_cause(settings, with_addresses, typed, expected):
    for name, value in with_addresses(typed).items():
        setattr(settings, name, value)

    messages = [
        each for each in run_checks(tags=["concord"], databases=[]) if not each.is_silenced()
    ]

    assert SECRET not in " ".join(map(str, messages))
    if isinstance(expected, Reported):
        assert [message.id for message in messages] == [f"concord.{expected.id}"], messages
        assert expected.cause in messages[0].msg
    else:
        assert messages == []
        found = first_use(typed)
        assert {name: attrgetter(name)(found) for name in expected} == with_addresses(expected)


def test_wrong_password_error_explains_percent_signs(redis_address):
    client = RedisStore("main", f"redis://typed:p%41{SECRET}@{redis_address}/5")

    with pytest.raises(StoreUnavailable, match="written as %25") as caught:
        client.call("PING")

    assert SECRET not in str(caught.value)
