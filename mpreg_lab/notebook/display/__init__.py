"""Shows runs, progress and clusters below a cell, and keeps their views current. `widgets` draws them."""
