"""See `engine.items.reach`."""

from mpreg_lab.engine.items.reach import Reach as Reach
