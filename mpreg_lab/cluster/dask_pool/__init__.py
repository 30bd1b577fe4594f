"""The workers of Dask as one pool behind an entry node. The scheduler of a run decides when, and Dask decides where.

    notebook                                  Dask scheduler           Dask worker
    EntryRun -Calls-> pool.py -tasks------->                  -task->  agent.run -> worker.py -> Executor
                                              agent.Relay  <--claim--
    EntryRun <-outcomes- pool.py <-events---  agent.Relay  <--report-
    cluster view <- watch.py <-usage--------  agent.Relay
    FunctionRegistry -> launcher.py -orders------------------------->  agent.call -> worker.py

On a worker, `mapped.py` and `items.py` provide the large inputs of steps. `partners.py` keeps them from moving.

Importing the modules of this package imports `distributed`.
"""
