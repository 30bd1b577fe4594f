"""The parallel loops of `%%mpreg_parallel`. IPython runs the cell, and the work of its slow loops runs on nodes.

    notebook                                                               node
    --------                                                               ----
    cell --analysis.rewriting--> Site --> LoopExecution <--> policy
                                           |
               in order: the cell's  <-----+
               own body gets the item      |
                                           v
              analysis.division ------> Prepared ---- the work and its variables ----+
                                           |                                         |
                                           v                                         v
    items --------> Prefetcher ------> ParallelRun ----------- Batch ---------> worker.work
                 (`before` lines)          ^                                   runs, records
                                           |                                    and checks
    variables <----- Player <--------- Conflicts <--------- BatchResult -------------+
                 (`after` lines)

`analysis` divides a loop into three parts (before, work and after), and generates their code. `policy` turns
measured costs into the next decision. `runtime` reads items ahead, sends batches and replays their results in order.
`worker` runs on the nodes, and imports none of the others. The magic itself is in `notebook/parallel`.
"""
