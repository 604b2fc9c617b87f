"""Concord's non-blocking RabbitMQ client, built on py-amqp's codec. Start at `store`."""
