"""Runs the handlers of a consumer, in threads or in child processes."""
