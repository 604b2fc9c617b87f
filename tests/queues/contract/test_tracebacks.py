"""Each failed attempt of a handler leaves its traceback, whatever the store."""

import pytest

from coordination import queue
from coordination.runtime.process_identity import identity
from coordination.security import failures
from tests.support.databases import ALIASES
from tests.support.queues.consumer_thread import running
from tests.support.queues.consumption import one
from tests.support.queues.encryption import MARKER, use_keys


def render(delivery):
    raise KeyError(delivery.body)


def send(delivery):
    try:
        render(delivery)
    except KeyError as error:
        raise ValueError(delivery.body) from error


@pytest.mark.cases(ci=2)
@pytest.mark.django_db(transaction=True, databases=ALIASES)
def test_attempts_are_saved_encrypted_and_logged_without_values(settings, using, name, caplog):
    use_keys(settings, "a")
    q = queue(name, using=using, max_attempts=2)
    id_ = q.publish(MARKER)
    with running(q, send, concurrency=1):
        letter = one(queue(f"{name}.dlq", using=using))
    letter.ack()
    saved = failures.recent("message", f"{using} {id_}")

    assert letter.error == saved[0].texts["error"] == f"ValueError: {MARKER}"
    assert [(each.attempt, each.dead_letter) for each in saved] == [(2, True), (1, False)]
    assert all("in render" in text for text in (saved[0].texts["traceback"], caplog.text))
    assert f"attempt 2, worker {identity()}" in caplog.text
    assert MARKER not in caplog.text + str(saved[0].detail)
