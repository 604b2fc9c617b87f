"""Cache logic without I/O.

Defines the value types and Pub/Sub messages, measures how stale each process's copies of cached
values are, and describes the problems that a cache audit finds.
"""
