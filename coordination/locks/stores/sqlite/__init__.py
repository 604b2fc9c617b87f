"""The SQLite lock store and its event reader. Locks are kept in a separate file, the sidecar.

In the project's database, a lock would wait for the caller's own transaction.
"""
