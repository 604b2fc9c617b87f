"""The tasks that follow the end of others: a task's `on_failure`, and a group's `then`.

Each is enqueued in the transaction that records it as enqueued, so exactly once. Whether it is due
is read from the tasks' rows, and never from an event. The sweeper can therefore make up for a
process that died in between.
"""
