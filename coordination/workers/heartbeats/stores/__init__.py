"""The stores of heartbeats."""
