"""Membership code that runs in the caller's process: the heartbeat thread."""
