"""The measurement machinery that all benchmarks share."""
