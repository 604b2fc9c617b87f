"""Sweeps many databases with a few threads and connections for each server."""
