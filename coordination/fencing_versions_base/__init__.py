"""Code shared by `FencedModel` and `VersionedModel`.

It remembers the row values that a model instance last read, and tracks rolled-back saves.
"""
