"""What a node loads once for all calls of a loop, and how each call gets its own copy of that.

It may use `values` and `engine`, but makes no calls and sends no messages: `execution` does.
"""
