"""What is known about the objects and the settings of libraries, in one module for each, named after the library.

`adapter` in `class_rules.py` imports a module on first use, as when it meets a class of the library and calls
`rules_for`. No module imports its library: it is in `sys.modules` by then.
"""
