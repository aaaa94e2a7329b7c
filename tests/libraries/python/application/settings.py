"""An application with its own tests. test_set_up.py adds the guard's migration, and runs them."""

import json
import os

import pymysql

pymysql.install_as_MySQLdb()

SECRET_KEY = "test"
DATABASES = {"default": json.loads(os.environ["DATABASE"])}
INSTALLED_APPS = ["till"]
if "TEST_MODE" in os.environ:
    INSTALLED_APPS.append("fencegate.django")
    FENCEGATE_TEST_MODE = json.loads(os.environ["TEST_MODE"])
