"""The value types of optimistic concurrency. Does no I/O."""
