"""A small Django project with the settings of production."""
