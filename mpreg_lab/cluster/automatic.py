"""The place of `parallel_map`, `apply` and `options` up to 0.6.0. Pickles that users have written name it."""

from .parallel_map import apply, options, parallel_map

__all__ = ["apply", "options", "parallel_map"]
