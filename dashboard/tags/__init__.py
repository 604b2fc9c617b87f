"""The Django template tags and filters that the dashboard's pages use."""
