"""The storage layer of the cache backends.

Redis holds the cached values and the write-back journals (logs of writes that have yet to reach the
database). The caches' supporting tables are in the database.
"""
