from django.db import migrations, models


class Migration(migrations.Migration):
    initial = True

    dependencies = []

    operations = [
        migrations.CreateModel(
            name="Item",
            fields=[
                ("sku", models.CharField(max_length=32, primary_key=True, serialize=False)),
                ("available", models.PositiveIntegerField()),
            ],
        ),
    ]
