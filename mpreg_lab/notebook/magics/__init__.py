"""Passes each magic to its code, and has the commands of `%mpreg`, completion and help."""
