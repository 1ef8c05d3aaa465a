from django.db import models


class Report(models.Model):
    number = models.IntegerField(primary_key=True)
    total = models.BigIntegerField()
