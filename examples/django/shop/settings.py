import os

ALLOWED_HOSTS = ["127.0.0.1", "localhost"]
ROOT_URLCONF = "shop.urls"
INSTALLED_APPS = [
    "fencegate.django",
    "shop",
]
DATABASES = {
    "default": {
        "ENGINE": "django.db.backends." + os.environ.get("DATABASE_ENGINE", "postgresql"),
        "HOST": "127.0.0.1",
        "PORT": os.environ.get("DATABASE_PORT", "5433"),
        "NAME": os.environ.get("DATABASE_NAME", "shop"),
        "USER": "app",
        "PASSWORD": os.environ.get("DATABASE_PASSWORD", "secret"),
        # Each thread keeps its connection.
        "CONN_MAX_AGE": None,
    },
}
REDIS_URL = os.environ.get("REDIS_URL", "redis://127.0.0.1:6379")
LOGGING = {
    "version": 1,
    "disable_existing_loggers": False,
    "handlers": {"console": {"class": "logging.StreamHandler"}},
    "root": {"handlers": ["console"]},
}
