"""Gets the work of a loop and its nodes ready, or finds the reason why the loop must run in order."""
