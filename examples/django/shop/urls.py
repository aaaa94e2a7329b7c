from django.urls import path

from . import views

urlpatterns = [
    path("orders", views.Orders.as_view()),
    path("orders/<int:pk>/pay", views.Pay.as_view()),
    path("orders/<int:pk>/settle", views.Settle.as_view()),
    path("orders/<int:pk>/charge", views.Charge.as_view()),
    path("orders/<int:pk>/transfer", views.Transfer.as_view()),
]
