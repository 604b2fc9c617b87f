"""Stores the versioned values that `optimistic()` updates in Redis, using a Lua script."""
