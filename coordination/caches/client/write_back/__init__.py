"""The in-process code of write-back caches, which write to Redis first and the database later.

It covers the SOURCE and DURABILITY options, and the flusher that saves the pending changes.
"""
