"""An operator's pause adds to what is already paused."""

import secrets

import pytest

from coordination import queue
from coordination.queues import operations
from coordination.queues.operations import QueueRef

pytestmark = pytest.mark.django_db(transaction=True)


def test_pausing_consuming_does_not_resume_publishing():
    q = queue(f"pause:{secrets.token_hex(5)}", using="redis")
    q.pause(publishing=True, consuming=False)
    ref = QueueRef(store="redis", name=q.name)

    operations.pause(ref, publishing=False, consuming=True, actor="ann", reason="the server moves")

    assert (q.stats().publishing_paused, q.stats().consuming_paused) == (True, True)
