"""The workers of Dask as one pool behind an entry node. The scheduler of a run decides when, and Dask decides where.

    notebook                                  scheduler           worker              its child
    EntryRun -Calls-> pool.py -tasks------->             -task->  agent/host.py ----> session.py -> Executor
                                              Relay     <--claim--
    EntryRun <-outcomes- pool.py <-events---  Relay     <--report--             <----
    cluster view <- watch.py <-usage--------  Relay
    FunctionRegistry -> launcher.py -orders-------------------->  agent/host.py ----> child.py

The scheduler and the workers only run `agent/`. All uses of the internals of Dask are in `agent/internals.py`. Large
values pass between a worker and its child as files: see `agent/held.py` and `files.py`.

The link to the scheduler may be slow, and nothing is shared. `uploads.py` and `tickets.py` save bytes, `clock.py` keeps
timeouts on the workers, and `unshared.py` warns of files and environment variables.
"""
