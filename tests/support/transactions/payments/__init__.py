"""A payment provider, and an app whose participants call it."""
