"""Rewrites the loops of a `%%mpreg_parallel` cell, and divides the body of each into stages. Nothing here runs one."""
