"""A test runner that reports which tests have passed, and which have opened a block of Concord."""

import json
import os
from pathlib import Path
from unittest import TextTestResult

import pytest
from django.test.runner import DiscoverRunner

from coordination.transactions.block.open_block import OpenBlock


class ReportingResult(TextTestResult):
    def __init__(self, *args, **kwargs):
        super().__init__(*args, **kwargs)
        self._passed = []
        self._with_block = set()
        self._patch = pytest.MonkeyPatch()

    def startTest(self, test):  # noqa: N802
        begin_atomic = OpenBlock.begin_atomic

        def note_and_begin(*args):
            self._with_block.add(test.id())
            return begin_atomic(*args)

        self._patch.setattr(OpenBlock, "begin_atomic", note_and_begin)
        super().startTest(test)

    def stopTest(self, test):  # noqa: N802
        super().stopTest(test)
        self._patch.undo()

    def addSuccess(self, test):  # noqa: N802
        self._passed.append(test.id())
        super().addSuccess(test)

    def stopTestRun(self):  # noqa: N802
        report = {"passed": self._passed, "with_block": sorted(self._with_block)}
        Path(os.environ["SUITE_REPORT"]).write_text(json.dumps(report))
        super().stopTestRun()


class ReportingRunner(DiscoverRunner):
    def get_resultclass(self):
        return ReportingResult
