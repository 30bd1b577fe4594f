"""What is known about the objects of libraries, in one module for each, which is named after the library.

`class_rules.py` imports a module when it first meets a class of its library, and calls its `rules_for`. No module
imports its library: it is in `sys.modules` by then.
"""
