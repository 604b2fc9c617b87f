"""Dashboard records built from transaction events, and the check that transactions were atomic."""
