from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [
        ("orders", "0002_order_number"),
    ]

    operations = [
        migrations.AddField(
            model_name="invoice",
            name="is_booked",
            field=models.BooleanField(db_default=False),
        ),
    ]
