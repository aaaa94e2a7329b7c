"""The model of the Django recipe."""

from django.db import models


class Order(models.Model):
    id = models.IntegerField(primary_key=True)
    paid = models.IntegerField()

    class Meta:
        app_label = "shop"
        db_table = "orders"
