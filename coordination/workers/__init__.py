"""Heartbeats of workers and `concord` processes, Celery queue lengths, and shared beat
schedulers.
"""
