"""The pure value types of optimistic concurrency."""
