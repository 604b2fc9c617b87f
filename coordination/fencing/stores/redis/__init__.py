"""Fenced values in Redis, with their Lua script."""
