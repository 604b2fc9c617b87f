"""The RabbitMQ backend of queues. Each message's attempts and lease are tracked in Redis."""
