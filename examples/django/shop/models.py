from django.db import models


class Order(models.Model):
    paid: models.BigIntegerField[int, int] = models.BigIntegerField(default=0)

    class Meta:
        db_table = "orders"
