"""The conversions of earlier storage formats to format 10. Each can be repeated.

Migration 0106 runs those of its own database, and `management/format_change.py` the others.
"""
