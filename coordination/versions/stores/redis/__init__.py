"""Optimistic values in Redis, with their Lua script."""
