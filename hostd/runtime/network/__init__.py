"""The network of containers: the bridge, namespaces, gangs' networks and tunnels."""
