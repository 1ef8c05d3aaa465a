"""Lets `manage.py` find the command `pando_worker`, if `pando.django` is among the INSTALLED_APPS."""

from django.apps import AppConfig


class PandoConfig(AppConfig):
    name = "pando.django"
    label = "pando"
