"""`@task_options(unique=...)`: a caller *joins* a waiting task instead of enqueuing another.

A task has a *key* row until a worker is about to start it. A caller outside a transaction needs
nothing more, because its changes are already visible. A caller inside one takes two precautions:

- A *hold* keeps the task from starting until the transaction has ended. The caller commits the hold
  and then checks the key. The worker deletes the key and then checks the holds. One of them
  therefore sees the other, and no new caller can delay a task that a worker has tried to start.
- A *standby* task in the outbox commits with the caller's changes. It is withdrawn if the joined
  task still waits after that commit. So no change depends on a hold, which can expire, and which a
  worker of Concord 0.6 ignores.

The caller's transaction reads and locks no shared row, so callers cannot conflict at any isolation
level. The price is that a caller cannot join a task which another has not committed yet.
"""
