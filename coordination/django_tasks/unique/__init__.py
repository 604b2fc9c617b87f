"""`@task_options(unique=...)`: a caller *joins* a waiting task instead of enqueuing another.

A task has a *key* row until a worker starts it, and again if its first attempt is postponed. A
caller outside a transaction only reads the key, because its changes are already visible.

A caller inside one locks the key FOR KEY SHARE in that transaction, and a worker starts the task
only once it has deleted the key. The lock thus keeps the task back until the commit, and a rollback
releases it. A worker that finds the key locked *closes* it with an update that this lock allows,
so that later callers make a new task instead of delaying this one.

The lock is shared, and no statement waits for another's open transaction. The price is that a
caller cannot join a task which another has not committed yet.
"""
