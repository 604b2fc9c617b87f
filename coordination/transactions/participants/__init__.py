"""Participants: their registry, their context, circuit breakers and the HTTP client."""
