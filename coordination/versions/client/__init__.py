"""Optimistic attempts, and the version checks behind versioned models."""
