"""Explanations of why a transaction is stuck, for the dashboard, the doctor and the status task."""
