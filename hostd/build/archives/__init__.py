"""Turns the archives of images into stored images."""
