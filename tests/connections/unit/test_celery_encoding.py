"""The size of a message's properties is that of py-amqp's encoding."""

from amqp import Message
from hypothesis import given
from hypothesis import strategies as st

from coordination.connections.celery import encoding as celery_encoding

FLAG_BYTES = 2
values = st.none() | st.text(max_size=300) | st.integers(-(2**40), 2**40) | st.lists(st.none())


@given(st.dictionaries(st.text(max_size=40), values), st.text(max_size=60))
def test_size_is_exact_on_rabbitmq(headers, task_id):
    options = {"headers": headers, "correlation_id": task_id, "routing_key": "orders"}
    message = Message(application_headers=headers, correlation_id=task_id, delivery_mode=2)
    encoded = message._serialize_properties()
    assert celery_encoding.check(options, "amqp") == len(encoded) - FLAG_BYTES
