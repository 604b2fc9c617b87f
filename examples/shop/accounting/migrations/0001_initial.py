from django.db import migrations, models


class Migration(migrations.Migration):
    initial = True

    operations = [
        migrations.CreateModel(
            name="Revenue",
            fields=[
                ("sku", models.CharField(max_length=32, primary_key=True, serialize=False)),
                ("cents", models.PositiveBigIntegerField(default=0)),
            ],
        ),
    ]
