"""Copy, pickle, compare and map Python values. Only `shared_memory`, `mappings` and `moved_values` do I/O."""
