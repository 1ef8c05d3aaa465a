"""Only TASKS has to do with Pando. The project signs nothing, so it has no SECRET_KEY."""

TASKS = {"default": {"BACKEND": "pando.django.Backend"}}

ALLOWED_HOSTS = ["127.0.0.1", "localhost"]
DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.postgresql",
        "HOST": "@reports",
        "NAME": "postgres",
        "CONN_MAX_AGE": None,
        "ATOMIC_REQUESTS": True,
    }
}
INSTALLED_APPS = ["reports"]
ROOT_URLCONF = "reports.urls"
LOGGING = {
    "version": 1,
    "disable_existing_loggers": False,
    "handlers": {"stderr": {"class": "logging.StreamHandler", "level": "WARNING"}},
    "root": {"handlers": ["stderr"]},
}
