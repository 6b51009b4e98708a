"""The process that carries long answers, and the TLS of web clients, beside the daemon's loop."""
