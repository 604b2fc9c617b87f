"""An app with models for write-back caches, installed only by the tests that need it."""
