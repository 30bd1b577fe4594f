"""The text below a cell: what its steps print, its warnings and its errors."""
