"""The rules that limit what containers may reach, and the code that keeps them in place."""
