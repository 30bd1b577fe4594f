"""The name under which nodes import `system.machine`."""

from mpreg_lab.system.machine import return_freed_memory

__all__ = ["return_freed_memory"]
