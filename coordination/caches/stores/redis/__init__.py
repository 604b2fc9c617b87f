"""Cached values in Redis, and the Lua scripts that change them."""
