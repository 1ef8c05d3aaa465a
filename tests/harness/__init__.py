"""What `.ci/proxies`, `.ci/site`, `.ci/year`, `.ci/soak` and `.ci/django-tasks` share. It builds on the terminal in `.ci/manual`."""
