"""Pure values and functions that all primitives share: no Django, I/O, clock or randomness."""
