"""Code that serves only an earlier release of hostd, with one package for each release."""
