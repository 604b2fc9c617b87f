from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [
        ("bank", "0001_initial"),
    ]

    operations = [
        migrations.CreateModel(
            name="Application",
            fields=[
                ("gid", models.CharField(max_length=64, primary_key=True, serialize=False)),
            ],
            options={
                "db_table": "bank_application",
            },
        ),
        migrations.CreateModel(
            name="InterestRate",
            fields=[
                (
                    "fence_token",
                    models.PositiveBigIntegerField(db_default=0, default=0, editable=False),
                ),
                ("id", models.PositiveSmallIntegerField(primary_key=True, serialize=False)),
                ("basis_points", models.IntegerField(default=0)),
            ],
            options={
                "db_table": "bank_interest_rate",
            },
        ),
        migrations.CreateModel(
            name="Visits",
            fields=[
                ("customer", models.PositiveBigIntegerField(primary_key=True, serialize=False)),
                ("count", models.IntegerField(default=0)),
            ],
            options={
                "db_table": "bank_visits",
            },
        ),
    ]
