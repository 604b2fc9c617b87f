"""The pages for results of Django's tasks."""
