"""Counts the rows that PostgreSQL reads, so that a test can check a plan without timing it."""

from django.db import connection, transaction

_ROWS_READ = """
SELECT seq_tup_read + idx_tup_fetch FROM pg_stat_xact_user_tables WHERE relid = %s::regclass"""


def rows_read(table, action):
    """Call `action` in a transaction, and return how many rows of `table` it read.

    Only statements on Django's default connection are counted.
    """
    with transaction.atomic(), connection.cursor() as cursor:
        (before,) = cursor.execute(_ROWS_READ, [table]).fetchone()
        action()
        (after,) = cursor.execute(_ROWS_READ, [table]).fetchone()
    return after - before
