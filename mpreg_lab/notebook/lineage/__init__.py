"""The names that cells pass on to each other, and the cells that are outdated because of them."""
