"""The page that shows the wait-for graph of locks, and deadlocks."""
