"""How values are displayed: numbers, times, state labels, guarantee texts and links."""
