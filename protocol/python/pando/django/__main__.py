"""`python -m pando.django` runs the command `pando_worker` without an entry in INSTALLED_APPS."""

import os
import sys

import django
from django.core.management.base import CommandError, handle_default_options

from .management.commands.pando_worker import Command


def main() -> None:
    command = Command()
    try:
        handle_default_options(command.create_parser("python -m", "pando.django").parse_args())
    except CommandError as error:
        sys.exit(str(error))
    if not os.environ.get("DJANGO_SETTINGS_MODULE"):
        sys.exit("Django's settings are unknown: pass --settings mysite.settings, or set DJANGO_SETTINGS_MODULE")
    django.setup()
    command.run_from_argv(["python -m", "pando.django", *sys.argv[1:]])


if __name__ == "__main__":
    main()
