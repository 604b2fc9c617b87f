"""Benchmarks of the whole system: a client with the observer, the sweeper and a dashboard."""
