"""The members of a cluster, and the links between them."""
