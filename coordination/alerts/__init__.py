"""Alerts: notifies a webhook and e-mail recipients when an incident opens and when it closes."""
