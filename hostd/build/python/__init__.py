"""How build steps install and compile Python packages."""
