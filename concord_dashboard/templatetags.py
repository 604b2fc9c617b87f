"""Hides `dashboard/templatetags/`, whose libraries could replace the project's of the same name."""
