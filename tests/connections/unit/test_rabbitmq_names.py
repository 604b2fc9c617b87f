"""Parsing RabbitMQ URLs, and rounding delays up to a delay bucket."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coordination.connections.rabbitmq.address import RabbitMQAddress, address_of
from coordination.queues.stores.rabbitmq.topology import (
    DELAY_BUCKET_MS_MAX,
    DELAY_BUCKET_MS_MIN,
    delay_bucket_ms,
)


@pytest.mark.parametrize(
    ("url", "address"),
    [
        ("amqp://", RabbitMQAddress("localhost", 5672, "guest", "guest", "/", tls=False)),
        ("amqp://h:1//", RabbitMQAddress("h", 1, "guest", "guest", "/", tls=False)),
        ("amqp://u:p%40s@h/%2Fshop", RabbitMQAddress("h", 5672, "u", "p@s", "/shop", tls=False)),
        ("amqps://u:p@h/shop", RabbitMQAddress("h", 5671, "u", "p", "shop", tls=True)),
    ],
)
def test_an_address_is_read_from_its_url(url: str, address: RabbitMQAddress) -> None:
    assert address_of(url) == address
    assert "p@s" not in address.host_and_port


def test_another_scheme_is_refused() -> None:
    with pytest.raises(ValueError, match="amqp://"):
        address_of("redis://h")


@pytest.mark.cases(quick=0)
@given(st.integers(1, DELAY_BUCKET_MS_MAX))
def test_delay_is_rounded_up_by_at_most_50_percent(delay_ms: int) -> None:
    rung = delay_bucket_ms(delay_ms)
    assert delay_ms <= rung <= max(DELAY_BUCKET_MS_MIN, delay_ms * 3 / 2 + 1)
