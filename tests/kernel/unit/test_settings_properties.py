"""Any value anywhere in COORDINATION is accepted, or refused with an error that names the key."""

import copy
import warnings
from base64 import b64encode
from datetime import timedelta
from decimal import Decimal
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coordination.kernel.settings.parser import KEYS, SettingsError, parse_settings
from tests.support.properties import json_values, seeded, texts

SECRET = b64encode(b"never shown in an error message!").decode()
VALID = {
    "NODE": "orders",
    "STORES": {
        "redis": {"BACKEND": "redis", "LOCATION": "redis://a/1", "OPTIONS": {"CONNECT": 1}},
        "database": {"BACKEND": "database", "USING": "default"},
        "zookeeper": {"BACKEND": "zookeeper", "LOCATION": "b:2181", "OPTIONS": {"SESSION": 9}},
        "rabbitmq": {"BACKEND": "rabbitmq", "LOCATION": "amqp://c/", "PREFIX": "staging"},
    },
    "DEFAULT": "redis",
    "ROUTES": [["queue", "*", "rabbitmq"]],
    "PARTICIPANTS": [["stock.*", "stock"]],
    "TRANSACTIONS": {"REGISTER": "paxos", "MAILBOX": "redis", "DEADLINE": 5, "RETENTION": 1e6},
    "LOCKS": {"TTL": 30, "WAIT": 5},
    "QUEUES": {"MAX_ATTEMPTS": 3, "BACKOFF": 1},
    "CONSENSUS": {"ACCEPTORS": ["redis", "database", "zookeeper"]},
    "OP_ID_TTL": 86_400,
    "PEERS": {"stock": {"1": SECRET}},
    "ENVELOPE_TTL": 60,
    "CONTINUATIONS": ["orders.*"],
    "FAILPOINTS": False,
    "HTTP_PARTICIPANTS": {"pay.*": {"URL": "https://d/", "KEYS": {"1": SECRET}, "CA": "ca.pem"}},
    "HTTP_CALLERS": {"shop": {"KEYS": {"1": SECRET}, "PARTICIPANTS": ["orders.*"]}},
    "HISTORY": 3_600,
    "DURABLE_DATABASES": ["default"],
    "ATOMIC_DATABASES": ["default", "ledger"],
    "NEVER_PREPARE": ["ledger"],
    "UNSAFE_SEQUENTIAL_COMMIT": True,
    "CREATE_GROUPS": False,
    "CELERY_OUTBOX": ["shop.*", "!shop.tasks.alert"],
    "CELERY_FAILED_TTL": 3600,
    "CELERY_MESSAGE_BYTES_MAX": 1_000_000,
    "METRICS_TOKEN": SECRET,
    "ALERTS": {
        "WEBHOOK": {"URL": "https://e/", "SECRET": f"whsec_{SECRET}"},
        "EMAIL": {"TO": ["ops@example.com"], "FROM": "concord@example.com"},
        "DASHBOARD_URL": "https://f/",
    },
    "ENCRYPTION": {"KEYS": {"1": SECRET}, "ENCRYPT": True},
    "SIGNING": {
        "KEYS": {"1": SECRET[:-1]},
        "CALLERS": {"shop": {"KEYS": {"1": SECRET}, "TASKS": ["*"], "NAMES": ["*"], "ACTIONS": []}},
        "UNSIGNED": "log",
    },
    "REDACT": "password",
    "READ_ONLY": False,
    "TRUSTED_PROXIES": ["127.0.0.1/32", "unix"],
    "AUDIT_KEYS": {"1": SECRET},
}
TEXTS = texts(
    "redis",
    "none",
    "yes",
    "KEYS",
    "URL",
    "https://",
    "redis://",
    "[",
    "(",
    "*",
    "@",
    ":",
    "/",
    ",",
    " ",
    "-",
    "0",
    "1",
    ".",
    "e999",
    "9" * 30,
    max_size=4,
)
UNUSUAL = st.sampled_from(
    [
        b"x",
        Path("a"),
        (),
        ("a",),
        ([],),
        {"a"},
        {1: 2},
        {None: None},
        {("a", "b"): "c"},
        int,
        timedelta.max,
        timedelta.min,
        Decimal("NaN"),
        Decimal("1e400"),
        10**400,
        1j,
        object(),
    ]
)


def paths(value, path=()):
    """Yield the path of every value that is nested in `value`."""
    keys = (
        range(len(value)) if isinstance(value, list) else value if isinstance(value, dict) else ()
    )
    for key in keys:
        yield (*path, key)
        yield from paths(value[key], (*path, key))


def replaced(path, value, *, as_key):
    settings = parent = copy.deepcopy(VALID)
    for key in path[:-1]:
        parent = parent[key]
    if as_key and isinstance(parent, dict) and value.__hash__ and not isinstance(value, tuple):
        parent[value] = parent.pop(path[-1])
    else:
        parent[path[-1]] = value
    return settings


def test_the_valid_example_has_every_key():
    assert parse_settings(VALID).given == set(KEYS)


@pytest.mark.cases(quick=0, ci=1)
@pytest.mark.parametrize("key", VALID)
@seeded(60)
@given(data=st.data(), value=TEXTS | UNUSUAL | json_values(TEXTS), as_key=st.booleans())
def test_any_value_is_accepted_or_refused_clearly(key, data, value, as_key):
    path = data.draw(st.sampled_from(list(paths({key: VALID[key]}))))

    try:
        with warnings.catch_warnings(action="ignore", category=FutureWarning):
            parse_settings(replaced(path, value, as_key=as_key))
    except SettingsError as error:
        message = str(error)
    else:
        return

    assert message.startswith("COORDINATION")
    assert SECRET[:20] not in message
