"""Django's test runner, which also records whether the test databases could be dropped."""

from django.test.runner import DiscoverRunner

from recording import PASSED, RecordingRunner


class DjangoRunner(DiscoverRunner):
    test_runner = RecordingRunner

    def teardown_databases(self, *args, **kwargs):
        super().teardown_databases(*args, **kwargs)
        with open(PASSED, "a") as file:
            print("teardown_databases", file=file)
