"""Generates the API and command references as plain Markdown. `make references` runs it."""
