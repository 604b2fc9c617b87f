"""Cache code that runs in the caller's process: local copies, their invalidation, and key names."""
