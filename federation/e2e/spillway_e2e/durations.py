"""Records the time of each test in the file that `SPILLWAY_DURATIONS` names, for the summary of a check.

The time of a test includes the set-up that it is the first to need. This module is also a plug-in of pytest.
"""

import os
import time
import unittest


class Stopwatch:
    def __init__(self) -> None:
        # Read once, because tests clear their environment.
        self.path = os.environ.get("SPILLWAY_DURATIONS") or os.devnull
        self.last_end = time.monotonic()

    def record_end(self, test: str) -> None:
        now = time.monotonic()
        with open(self.path, "a") as durations:
            durations.write(f"{now - self.last_end:.1f}\t{test}\n")
        self.last_end = now


STOPWATCH = Stopwatch()


class TimedResult(unittest.TextTestResult):
    def stopTest(self, test: unittest.TestCase) -> None:
        super().stopTest(test)
        STOPWATCH.record_end(test.id().removeprefix("spillway_e2e."))


def pytest_runtest_logfinish(nodeid: str) -> None:
    STOPWATCH.record_end(nodeid.removeprefix("spillway_e2e/"))
