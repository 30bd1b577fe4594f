"""What the user learns about a loop: its progress, the log for its views, and why it ran in order."""
