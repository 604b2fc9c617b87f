from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [
        ("bank", "0002_scenes"),
    ]

    operations = [
        migrations.CreateModel(
            name="LoyaltyCard",
            fields=[
                ("customer", models.PositiveBigIntegerField(primary_key=True, serialize=False)),
                ("points", models.IntegerField(default=0)),
            ],
            options={
                "db_table": "bank_loyalty_card",
            },
        ),
    ]
