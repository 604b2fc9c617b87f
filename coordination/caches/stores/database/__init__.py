"""The SQL that flushes a write-back cache's pending writes to the database.

It covers bulk upserts, version conflict checks and the rows that record how far the writes have
been flushed (watermarks).
"""
