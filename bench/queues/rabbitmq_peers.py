"""The pika and aio-pika cases: durable queues, persistent messages and publisher confirms."""

import asyncio
from collections.abc import Sequence
from functools import partial
from typing import Any

from bench.harness.addresses import rabbitmq_url
from bench.queues import case_names
from bench.queues.implementation import BATCH_SIZE, WAIT_S, Progress, Publish, QueueImplementation

QUORUM, CLASSIC = {"x-queue-type": "quorum"}, {}
PERSISTENT = 2


def _pika() -> Any:
    import pika

    return pika.BlockingConnection(pika.URLParameters(rabbitmq_url()))


def make(name: str, *, arguments: dict[str, str]) -> None:
    """Declare a durable queue."""
    connection = _pika()
    connection.channel().queue_declare(name, durable=True, arguments=arguments)
    connection.close()


def left(name: str) -> int:
    """Return the number of messages left on the broker, and delete the queue."""
    connection = _pika()
    channel = connection.channel()
    count: int = channel.queue_declare(name, passive=True).method.message_count
    channel.queue_delete(name)
    connection.close()
    return count


def _pika_publisher(name: str) -> Publish:
    import pika

    channel = _pika().channel()
    channel.confirm_delivery()
    properties = pika.BasicProperties(delivery_mode=PERSISTENT)

    def publish(bodies: Sequence[str]) -> None:
        for body in bodies:
            # This blocks until the broker confirms, and raises otherwise.
            channel.basic_publish("", name, body.encode(), properties, mandatory=True)

    return publish


def _pika_consume(name: str, progress: Progress) -> None:
    connection = _pika()
    channel = connection.channel()
    channel.basic_qos(prefetch_count=BATCH_SIZE)
    progress.ready()
    for method, _, body in channel.consume(name, inactivity_timeout=WAIT_S):
        if method is not None:
            progress.received([body.decode()])
            channel.basic_ack(method.delivery_tag)
            progress.acked()
        if progress.complete:
            break
    connection.close()


def _aio_pika_publisher(name: str) -> Publish:
    import aio_pika

    runner = asyncio.Runner()

    async def opened() -> Any:
        connection = await aio_pika.connect(rabbitmq_url())
        return await connection.channel(publisher_confirms=True)

    exchange = runner.run(opened()).default_exchange

    async def publish(bodies: Sequence[str]) -> None:
        await asyncio.gather(
            *(
                exchange.publish(
                    aio_pika.Message(body.encode(), delivery_mode=aio_pika.DeliveryMode.PERSISTENT),
                    name,
                )
                for body in bodies
            )
        )

    return lambda bodies: runner.run(publish(bodies))


def _aio_pika_consume(name: str, progress: Progress) -> None:
    asyncio.run(_aio_pika_consuming(name, progress))


async def _aio_pika_consuming(name: str, progress: Progress) -> None:
    import aio_pika

    connection = await aio_pika.connect(rabbitmq_url())
    channel = await connection.channel()
    await channel.set_qos(prefetch_count=BATCH_SIZE)
    queue = await channel.declare_queue(name, passive=True)

    async def on_message(message: Any) -> None:
        progress.received([message.body.decode()])
        await message.ack()
        progress.acked()

    progress.ready()
    await queue.consume(on_message)
    while not progress.complete:  # noqa: ASYNC110 - the state is set by another process
        await asyncio.sleep(WAIT_S)
    await connection.close()


def _implementation(
    name: str, publisher: Any, consume: Any, arguments: dict[str, str]
) -> QueueImplementation:
    return QueueImplementation(
        name=name,
        publisher=publisher,
        consume=consume,
        make=partial(make, arguments=arguments),
        left=left,
    )


IMPLEMENTATIONS = (
    _implementation(case_names.PIKA_QUORUM, _pika_publisher, _pika_consume, QUORUM),
    _implementation(case_names.PIKA_CLASSIC, _pika_publisher, _pika_consume, CLASSIC),
    _implementation(case_names.AIO_PIKA_QUORUM, _aio_pika_publisher, _aio_pika_consume, QUORUM),
    _implementation(case_names.AIO_PIKA_CLASSIC, _aio_pika_publisher, _aio_pika_consume, CLASSIC),
)
