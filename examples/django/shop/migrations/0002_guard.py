"""This shop runs on two kinds of database. With one kind, this file would be the output of `fencegate guard`."""

from django.db import connection

from ..guards import mysql, postgresql

# On SQLite, as in tests, both do nothing.
Migration = mysql.Migration if connection.vendor == "mysql" else postgresql.Migration
