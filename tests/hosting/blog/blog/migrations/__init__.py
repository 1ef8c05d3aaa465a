"""The schema of the blog."""
