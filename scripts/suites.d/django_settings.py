"""The settings for Django's runtests.py."""

import os
import sys

SERVER = {
    "ENGINE": "django.db.backends.postgresql",
    **{key: os.environ[f"PG{key}"] for key in ["HOST", "PORT", "USER", "PASSWORD"]},
}
# Only where it is needed, because a test of the backend expects none.
TEMPLATE = os.environ.get("DJANGO_TEMPLATE") if sys.argv[-1].startswith("postgres_tests") else None
DATABASES = {
    alias: {**SERVER, "NAME": os.environ["PGDATABASE"], "TEST": {"NAME": f"test_{alias}", "TEMPLATE": TEMPLATE}}
    for alias in ["default", "other"]
}
SECRET_KEY = "django_tests_secret_key"
PASSWORD_HASHERS = ["django.contrib.auth.hashers.MD5PasswordHasher"]
DEFAULT_AUTO_FIELD = "django.db.models.AutoField"
USE_TZ = False
TEST_RUNNER = "django_runner.DjangoRunner"
