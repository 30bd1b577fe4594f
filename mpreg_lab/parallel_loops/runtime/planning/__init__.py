"""Measures and estimates what a loop costs, and decides where it runs. No result depends on these decisions."""
