"""Monkeypatches of the standard library and Sentry. `connections` has those of the clients."""
