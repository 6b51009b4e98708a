"""Passwords that a recipe or its files have in addresses: steps use them, and no image has them."""
