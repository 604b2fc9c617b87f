"""The job as a message, whose handler inserts one row."""

from django.db import connection, transaction

from bench.tasks.project import record
from coordination import Delivery, queue


def insert(message: Delivery) -> None:
    """Insert a row, in whatever transaction the consumer has opened."""
    record(message.body)
    with connection.cursor() as cursor:
        cursor.execute("INSERT INTO effects VALUES (%s)", [message.body])


insert_in_atomic = transaction.atomic(insert)
enqueue = queue("jobs").publish
