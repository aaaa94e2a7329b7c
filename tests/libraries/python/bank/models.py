from django.db import models
from model_utils import FieldTracker
from model_utils.models import TimeStampedModel


class Order(models.Model):
    id = models.IntegerField(primary_key=True)
    paid = models.IntegerField()

    class Meta:
        db_table = "orders"


class Payment(models.Model):
    """Its table has no guard."""

    id = models.AutoField(primary_key=True)
    order_id = models.IntegerField()
    status = models.TextField(default="new")
    amount = models.IntegerField(default=1)

    class Meta:
        db_table = "payments"


class TrackedOrder(models.Model):
    id = models.IntegerField(primary_key=True)
    paid = models.IntegerField()
    tracker = FieldTracker()

    class Meta:
        db_table = "orders"
        managed = False


class Note(TimeStampedModel):
    views = models.IntegerField(default=0)
    seen = models.DateTimeField(auto_now=True)
