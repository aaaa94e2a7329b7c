from django.db import migrations, models


class Migration(migrations.Migration):
    initial = True
    operations = (
        migrations.CreateModel(
            name="Order",
            fields=[
                ("id", models.BigAutoField(auto_created=True, primary_key=True, serialize=False, verbose_name="ID")),
                ("paid", models.BigIntegerField(default=0)),
            ],
            options={"db_table": "orders"},
        ),
        migrations.RunSQL("INSERT INTO orders (paid) VALUES (5)", migrations.RunSQL.noop),
    )
