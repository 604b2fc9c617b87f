"""Tests as a project's developers write them. `tests/setups` runs them in other processes."""
