"""Concord's metrics in the Prometheus format."""
