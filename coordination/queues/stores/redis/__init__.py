"""Queues in Redis, implemented with Lua scripts."""
