"""The magic `%%mpreg_parallel` and its views. The package `parallel_loops` runs the loops."""
