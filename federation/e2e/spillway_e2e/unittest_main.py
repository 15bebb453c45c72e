"""Runs the selected tests of one suite, and records those that were skipped. The runner starts this module."""

import importlib
import sys
import unittest
from collections.abc import Iterator
from typing import Any

from spillway_e2e.durations import TimedResult
from spillway_e2e.needs import record_skip
from spillway_e2e.runner import refuse
from spillway_e2e.suites import SUITES
from spillway_e2e.tools import E2E


class PromptResult(TimedResult):
    """Also prints the reason of a failure when its test or subtest ends. A suite may be interrupted."""

    printed_errors = 0
    printed_failures = 0

    def addSubTest(self, test: unittest.TestCase, subtest: unittest.TestCase, err: Any) -> None:
        super().addSubTest(test, subtest, err)
        self.print_new_failures()

    def stopTest(self, test: unittest.TestCase) -> None:
        super().stopTest(test)
        self.print_new_failures()

    def print_new_failures(self) -> None:
        self.printErrorList("ERROR", self.errors[self.printed_errors :])
        self.printErrorList("FAIL", self.failures[self.printed_failures :])
        self.printed_errors = len(self.errors)
        self.printed_failures = len(self.failures)


def main(name: str, *words: str) -> int:
    tests = [test for target in SUITES[name].target.split() for test in load(target)]
    for word in words:
        if not any(word in short_name(test) for test in tests):
            refuse("\n  ".join([f"no test of {name} matches {word!r}; its tests are:", *map(short_name, tests)]))
    selected = [test for test in tests if not words or any(word in short_name(test) for word in words)]
    # The type stubs accept only a class that is generic in its stream, which it is not at run time.
    runner = unittest.TextTestRunner(verbosity=2, warnings="ignore", resultclass=PromptResult)  # type: ignore[arg-type]
    result = runner.run(unittest.TestSuite(selected))
    for test, reason in result.skipped:
        record_skip(f"{name}/{short_name(test).split('.', 2)[-1]}", reason)
    return 0 if result.wasSuccessful() else 1


def load(target: str) -> list[unittest.TestCase]:
    files = sorted((E2E / "spillway_e2e" / target).glob("test_*.py"))
    tests: list[unittest.TestCase] = []
    for name in [f"{target}.{file.stem}" for file in files] or [target]:
        module = importlib.import_module(f"spillway_e2e.{name}")
        tests += flatten(unittest.defaultTestLoader.loadTestsFromModule(module))
    return tests


def flatten(suite: unittest.TestSuite) -> Iterator[unittest.TestCase]:
    for test in suite:
        if isinstance(test, unittest.TestSuite):
            yield from flatten(test)
        else:
            yield test


def short_name(test: unittest.TestCase) -> str:
    """Its module, class and method."""
    return test.id().split(".", 2)[-1]


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
