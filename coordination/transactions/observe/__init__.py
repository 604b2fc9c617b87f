"""Read models built from transaction events, and the atomicity audit."""
