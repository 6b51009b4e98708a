"""The provider for Google Compute Engine."""
