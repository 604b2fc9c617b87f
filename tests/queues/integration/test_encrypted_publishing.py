"""Encryption covers transactions, trace context, size limits and the test helpers."""

import secrets

import pytest

from coordination import distributed_transaction, queue
from coordination.queues.core.encrypted_formats import BODY_PREFIX
from coordination.testing.queue_sandbox import sandbox
from tests.support.databases import ALIASES
from tests.support.queues.consumption import one
from tests.support.queues.encryption import MARKER, stored_message, use_keys

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)


@pytest.fixture
def name(settings):
    use_keys(settings, "a")
    return f"test:{secrets.token_hex(6)}"


@pytest.mark.parametrize("using", ["redis", "database"])
def test_transaction_publishes_encrypted_with_trace_context(name, using, traced):
    with distributed_transaction("order") as tx:
        tx.publish(name, MARKER, headers={"h": MARKER}, using=using)
    q = queue(name, using=using)

    stored = stored_message(q)
    assert (stored.body.startswith(BODY_PREFIX), stored.headers) == (True, "{}")
    message = one(q)
    assert (message.body, set(message.headers)) == (MARKER, {"h", "traceparent"})


def test_size_limit_applies_to_the_clear_body(settings, name):
    settings.COORDINATION = settings.COORDINATION | {"QUEUES": {"BODY_BYTES_MAX": 1024}}
    queue(name).publish("x" * 1022)

    assert len(one(queue(name)).body) == 1022


def test_sandbox_lists_clear_messages(name):
    with sandbox() as concord:
        queue(name).publish(MARKER)

        assert concord.published(name) == [MARKER]
