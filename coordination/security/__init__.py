"""Encryption at rest and redaction, which all primitives share."""
