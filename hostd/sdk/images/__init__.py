"""What the client does with the recipe of an image before it asks for a build."""
