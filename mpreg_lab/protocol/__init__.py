"""Define the messages between clients and nodes, and their encoding. Only `shared_memory` and `mappings` do I/O."""
