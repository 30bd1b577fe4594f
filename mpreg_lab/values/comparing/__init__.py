"""Tell whether a value or a function has changed. These digests make up the keys of the cache.

It may use `inspection` and `copies`, but not `packing`.
"""
