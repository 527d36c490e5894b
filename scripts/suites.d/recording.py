"""unittest, with the name of each test that passes appended to $PASSED at once, so that a crash loses none."""

import os
import unittest

# Read now, because tests change the environment.
PASSED = os.environ["PASSED"]


class RecordingResult(unittest.TextTestResult):
    def addSuccess(self, test):
        super().addSuccess(test)
        with open(PASSED, "a") as file:
            print(test.id(), file=file)


class RecordingRunner(unittest.TextTestRunner):
    resultclass = RecordingResult


if __name__ == "__main__":
    unittest.main(module=None, testRunner=RecordingRunner)
