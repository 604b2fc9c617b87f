"""Faults that real processes suffer, from their cause to the text of health, and back to OK."""
