"""Access to SQLite: the project's database file, and the separate file that holds Concord's locks.

This package also wakes waiting processes on the same host.
"""
