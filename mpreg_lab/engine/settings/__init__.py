"""Give a step the settings of its caller: context, options of libraries, thread pools and seeds.

It may use the engine's memory, output and `tracking`, but not `set_ups` or `calling`.
"""
