"""A model of the transaction engine's environment: databases, callers, workers and sweepers."""
