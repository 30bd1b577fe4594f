"""The cells in which a promise does not hold. A cell that is listed and holds fails its test.

An entry names entrances, forms, clusters and ways, and stands for all their combinations. If it names no form, it
stands for all forms, and so on: "rows groups dask" means rows and groups, with any form, on Dask.
"""

FAILING = {}
