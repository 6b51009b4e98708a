"""The costs of a lab of up to 50 real daemons; ``__main__.py`` describes the steps."""
