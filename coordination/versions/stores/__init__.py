"""The store protocol of optimistic values, its implementations, and the table that selects one."""
