DATABASES = {"default": {
    "ENGINE": "django.db.backends.postgresql", "HOST": "127.0.0.1", "PORT": 5433,
    "NAME": "shop", "USER": "app", "PASSWORD": "secret",
    "CONN_MAX_AGE": None, "CONN_HEALTH_CHECKS": True,
}}
