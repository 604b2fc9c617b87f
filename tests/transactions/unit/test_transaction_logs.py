"""Log records from a participant's body name their transaction."""

import logging

import pytest

from coordination.transactions.logs import TransactionFilter
from coordination.transactions.participants.context import Context

logger = logging.getLogger("shop")


def test_records_of_a_body_name_its_transaction(caplog: pytest.LogCaptureFixture) -> None:
    named = TransactionFilter()
    caplog.handler.addFilter(named)
    context = Context(gid="bank-1", branch="bank-1:2")
    logger.warning("before")
    context.call(lambda _ctx: logger.warning("inside"), {})
    logger.warning("own", extra={"gid": "mine"})
    caplog.handler.removeFilter(named)

    found = [(record.message, record.gid, record.branch) for record in caplog.records]
    assert found == [("before", "", ""), ("inside", "bank-1", "bank-1:2"), ("own", "mine", "")]
