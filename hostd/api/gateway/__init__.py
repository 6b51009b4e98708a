"""The way from outside into containers: web endpoints and tunnels."""
