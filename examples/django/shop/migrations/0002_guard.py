"""This shop runs on two kinds of database. With one kind, this file would be the output of `fencegate guard`."""

from django.db import connection

from ..guards import mysql, postgresql

Migration = {"postgresql": postgresql.Migration, "mysql": mysql.Migration}[connection.vendor]
