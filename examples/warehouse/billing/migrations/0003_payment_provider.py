from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [
        ("billing", "0002_charge"),
    ]

    operations = [
        migrations.AlterField("charge", "account", models.CharField(max_length=32)),
        migrations.RenameField("charge", "account", "customer"),
        migrations.AddField(
            "charge",
            "reference",
            models.CharField(
                db_index=True, default="", help_text="The provider's id.", max_length=64
            ),
            preserve_default=False,
        ),
        migrations.DeleteModel("Account"),
    ]
