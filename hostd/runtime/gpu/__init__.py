"""The GPUs of this host: discovery, the driver's files, health and use."""
