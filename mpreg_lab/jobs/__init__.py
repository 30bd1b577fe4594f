"""Jobs: work that outlives a terminal or a kernel. See docs/guide/jobs.md.

    mpreg-lab jobs, %mpreg jobs  <── reads ──  record  <── writes ──  runner ── nbclient ──>  kernel ──>  nodes

The *runner* is the process of `mpreg-lab run`. It alone writes the record of its job, and holds a lock on it for as
long as it lives. Its kernel ends with it, and the nodes end with the kernel. A job keeps no results of its own: its
cells use the cache, as they do in JupyterLab.

Only `kernel`, `notebook_file` and `runner` need the libraries of Jupyter.
"""
