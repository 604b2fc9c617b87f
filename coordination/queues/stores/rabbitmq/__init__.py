"""Queues in RabbitMQ, with their delivery state in Redis."""
