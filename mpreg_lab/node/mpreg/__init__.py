"""Call the nodes and servers of MPREG itself."""
