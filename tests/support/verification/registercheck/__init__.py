"""Exhaustive model checks of the commit protocols that decide through registers."""
