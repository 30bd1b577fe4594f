"""Reads code without running it: its scopes, its effects, and what is known about the objects that it uses."""
