"""Code shared by `FencedModel` and `VersionedModel`.

It remembers the row values that a model instance last read, tracks rolled-back saves, guards
inherited managers, and recognizes the saves of `django.contrib.auth`.
"""
