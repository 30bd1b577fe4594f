"""Define the messages between clients and nodes, and their encoding."""
