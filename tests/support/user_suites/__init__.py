"""Test suites as a project's developers would write them. They run in subprocesses."""
