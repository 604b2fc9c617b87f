"""The search for modules that apply a decorator, however the project wraps it."""

import pytest

from coordination.kernel.decorator_uses import ModuleSource, modules_using

WRAPPERS = b"""
from functools import partial
import coordination

def handles(name):
    return lambda function: _declare(name)(function)

def _declare(name):
    from coordination import consumer as declare
    return declare(name)

class Registry:
    def on(self, name):
        return coordination.consumer(name)

registry = Registry()
atomic = partial(coordination.consumer, atomic=True)
mail = coordination.consumer("mail")

def unrelated(function):
    return function
"""


def found(text):
    sources = [
        ModuleSource("shop.jobs", text.encode()),
        ModuleSource("shop.common", b"from .wrappers import *", is_package=True),
        ModuleSource("shop.common.wrappers", WRAPPERS),
    ]
    return modules_using(["coordination.consumer"], sources)


@pytest.mark.parametrize(
    "text",
    [
        "from coordination import consumer\n@consumer('a')\nasync def f(m): ...",
        "import coordination as c\nfor n in 'ab':\n c.consumer(n)(print)",
        "from coordination import *\nf = consumer('a')(print)",
        "from .common import handles\n@handles('a')\ndef f(m): ...",
        "from . import common\n@common.atomic('a')\ndef f(m): ...",
        "from shop.common.wrappers import registry\nclass A:\n @registry.on('a')\n def f(m): ...",
        "from shop.common import mail\ndef f(m): ...\nf = mail(f)",
        "from shop.common import mail\ndef declare(): mail(print)\ndeclare()",
    ],
)
def test_declaration_is_found(text):
    assert found(text) == {"shop.jobs"}


@pytest.mark.parametrize(
    "text",
    [
        "import coordination\nfrom kafka import consumer\n@consumer('a')\ndef f(m): ...",
        "from coordination import consumer\n# @consumer('a')\n'consumer(1)'",
        "from .common import handles, unrelated\n@unrelated\ndef f(m): ...",
        "from .common import mail\nif __name__ == '__main__':\n mail(print)",
        "consumer(",
    ],
)
def test_other_code_is_not(text):
    assert found(text) == set()
