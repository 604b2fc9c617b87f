"""Moves, redrives (requeues from a dead-letter queue) or purges many queue messages at once.

An operation either runs in the caller's process, or is saved as a database row so that another
process can continue it.
"""
