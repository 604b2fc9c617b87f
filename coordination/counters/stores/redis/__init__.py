"""Counters, holds and rate limits in Redis, with their Lua scripts."""
