"""Define the messages between clients and nodes, and their encoding. Only `shared_memory` does I/O."""
