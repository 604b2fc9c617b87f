"""A shop with two databases, Django's tasks and the dashboard."""
