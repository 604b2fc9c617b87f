"""Connections to servers. Only this package imports client libraries.

Every connection is safe after a fork, puts a deadline on each call, never resends a request that
may have been applied, and translates its library's errors to ``coordination.exceptions``.
"""
