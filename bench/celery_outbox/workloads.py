"""The amount of work in one turn. It is large beside the 10 ms in which Linux counts CPU time."""

BULK_TASKS = 1_000
CALLS = {"transaction": 300, "bulk": 1, "call": 500}
"""The number of calls of each caller."""
BACKLOGS = {"empty": 1_000, "insert": 100, "once": 100}
"""The number of messages that the worker finds in the queue of each task."""
