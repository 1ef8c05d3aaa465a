from django.db import migrations, models


class Migration(migrations.Migration):
    initial = True
    operations = [
        migrations.CreateModel(
            name="Report",
            fields=[("number", models.IntegerField(primary_key=True, serialize=False)), ("total", models.BigIntegerField())],
        ),
    ]
