"""Benchmarks of the dashboard: the time from a state change to the screen, and server cost."""

from bench.dashboard.runner import measure

__all__ = ["measure"]
