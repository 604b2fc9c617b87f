"""Every lock task responds within its deadline while the store is frozen."""

from collections.abc import Callable
from typing import Any

import pytest
from django.db import connections

from coordination.locks import tasks
from tests.support.databases import ALIASES
from tests.support.deadlines import within
from tests.support.locks.frozen_stores import DEADLINE_S, Freeze

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)

CALLS: dict[str, Callable[[], dict[str, Any]]] = {
    "acquire": lambda: tasks.acquire("a", op_id="1"),
    "release": lambda: tasks.release("a", grant="grant"),
    "renew": lambda: tasks.renew("a", grant="grant"),
    "info": lambda: tasks.info("a"),
    "force_release": lambda: tasks.force_release("a", reason="stuck", actor="operator"),
    "acquire then": lambda: tasks.acquire("a", op_id="1", then={"task": "test.a"}),
    "run_locked": lambda: tasks.run_locked("a", {"task": "test.a"}, op_id="1"),
}
QUEUED = ("acquire then", "run_locked")
"""These only write a row to the coordinator's database. A scheduler contacts the store later."""


@pytest.mark.cases(ci=2)
@pytest.mark.alone
@pytest.mark.parametrize("verb", CALLS)
def test_frozen_store_gives_an_error_response_within_the_deadline(
    technology: str, freeze: Freeze, verb: str
) -> None:
    # Reconnecting is limited only by Django's own connection options.
    connections["default"].ensure_connection()
    with freeze(), within(DEADLINE_S):
        told = CALLS[verb]()

    if verb in QUEUED and technology != "postgresql":
        assert (told["ok"], told["state"]) == (True, "waiting")
    else:
        assert told["ok"] is False
        assert told["code"] in ("store_unavailable", "outcome_unknown")
        assert told["applied"] is (False if told["code"] == "store_unavailable" else None)
