"""The history and incident pages."""
