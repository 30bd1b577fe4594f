"""The cells of notebooks. `reading` finds what code does, and `workflows` translates a cell into steps."""
