"""Each public call that takes an iterable rejects an endless one."""

import asyncio

import pytest

from coordination import counter, queue
from coordination.consensus.client.register_group import register_group
from coordination.exceptions import InvalidArgument
from tests.support.databases import ALIASES
from tests.support.endless import endless

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)

CALLS = {
    "publish_many": lambda items: queue("endless").publish_many(items),
    "apublish_many": lambda items: asyncio.run(queue("endless").apublish_many(items)),
    "ack": lambda items: queue("endless").ack(items),
    "nack": lambda items: queue("endless").nack(items),
    "reject": lambda items: queue("endless").reject(items),
    "extend": lambda items: queue("endless").extend(items),
    "add_many": lambda items: counter("endless").add_many(items),
    "aadd_many": lambda items: asyncio.run(counter("endless").aadd_many(items)),
    "read_many": lambda items: register_group(period=1).read_many(items),
    "peek_many": lambda items: register_group(period=1).peek_many(items),
}


@pytest.mark.parametrize("call", CALLS.values(), ids=CALLS)
def test_call_stops_reading_at_its_limit(call):
    with pytest.raises(InvalidArgument, match="at most 1000 items"):
        call(endless(fail_after=1_001))
