"""Removes history from Redis once no observer and no retry needs it."""
