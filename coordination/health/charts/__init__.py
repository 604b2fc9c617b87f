"""Aggregated metrics of transactions, locks, counters, queues and caches.

They feed the history charts, which cover up to 30 days.
"""
