"""Reads the facts about health from the servers."""
