"""The objects that users store: dicts, queues, secrets and volumes."""
