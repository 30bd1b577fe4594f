"""Read facts from code and objects: the names in bytecode, the library of a module, lazy attributes.

This is the lowest level of `values`, and uses no other part of it.
"""
