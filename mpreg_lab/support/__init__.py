"""Small private modules that all other packages may use. They know nothing of workflows or clusters."""
