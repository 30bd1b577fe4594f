"""Keep the functions, classes and modules of the program current on the nodes."""
