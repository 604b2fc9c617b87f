"""Registers the libraries in `dashboard.tags` with the project's template engine."""
