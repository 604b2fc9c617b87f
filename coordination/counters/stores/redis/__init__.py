"""Counters, their reservations for transactions, and rate limits in Redis, with the Lua scripts."""
