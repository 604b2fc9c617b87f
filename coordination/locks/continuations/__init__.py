"""Continuations: Celery tasks that start once they are granted a lock, with no worker waiting.

`enqueue` stores a task as a row and joins the lock's wait queue. `scheduler` waits for the lock in
the `concord sweep` process, `dispatch` sends the Celery message, and `runner` runs the task.
"""
