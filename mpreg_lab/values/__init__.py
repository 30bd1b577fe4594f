"""Copy, pickle, compare and map Python values. Only `shared_memory`, `mappings` and `moved_values` do I/O.

From the lowest level: `inspection`, memory and unpickling in this folder, `copies`, `comparing`, `packing`, and then
`payload`, `deferred`, `items`, `blocks` and `adapters`.
"""
