"""Celery's and kombu's side of Concord: brokers, messages, routes and patches."""
