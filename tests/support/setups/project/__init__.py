"""A Django project that uses every primitive. Each test gives it other settings."""
