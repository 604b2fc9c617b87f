"""The background activities of `manage.py demo`, which give the dashboard something to show."""
