"""What the scheduler and the workers of Dask run. They never import mpreg_lab.

`connection.py` sends these modules as source text, so that they also work with other versions of Python. They must only
import each other, two modules of `system`, the standard library, and Dask with its dependencies. Each program has a
*session*, whose id is the second part of all its keys.
"""
