"""Simulates databases, callers, workers and recovery processes to test the transaction engine."""
