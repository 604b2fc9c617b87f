"""Monitors caches: checks for stale reads, saves the results and logs operators' actions."""
