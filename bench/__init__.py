"""Benchmarks of Concord beside its peers: `python -m bench locks`. They assert nothing."""
