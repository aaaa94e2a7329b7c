from django.db import models
from model_utils import FieldTracker


class Order(models.Model):
    id = models.IntegerField(primary_key=True)
    paid = models.IntegerField()

    class Meta:
        db_table = "orders"


class TrackedOrder(models.Model):
    id = models.IntegerField(primary_key=True)
    paid = models.IntegerField()
    tracker = FieldTracker()

    class Meta:
        db_table = "orders"
        managed = False
