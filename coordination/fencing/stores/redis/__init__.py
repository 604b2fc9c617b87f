"""Stores fenced values in Redis: a Lua script rejects writes from a former holder of a lock."""
