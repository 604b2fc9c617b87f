"""Pytest plugin: gives every run the same order and seeds, unless `--random` is given.

`--random` also makes a ResourceWarning an error, because the garbage collector decides which test
receives it.
"""

import gc
import os

import hypothesis
import pytest
from hypothesis.internal.conjecture import providers


def pytest_addoption(parser):
    parser.addoption(
        "--random",
        action="store_true",
        help="use a random order and new seeds, and fail on a ResourceWarning",
    )


# pytest-randomly draws its seed in this hook.
@pytest.hookimpl(tryfirst=True)
def pytest_configure(config):
    hypothesis.settings.register_profile(
        "concord",
        derandomize=not config.option.random,
        database=None,
        print_blob=True,
        # Time limits would measure how busy the machine is.
        deadline=None,
        suppress_health_check=[hypothesis.HealthCheck.too_slow],
    )
    hypothesis.settings.load_profile("concord")
    if config.option.random:
        return
    config.addinivalue_line("filterwarnings", "ignore::ResourceWarning")
    config.option.randomly_reorganize = False
    # Hypothesis would parse every imported module for constants. That takes seconds in each
    # process, and makes a test's examples depend on the other tests of that process.
    providers.is_local_module_file = lambda _path: False
    if config.getoption("randomly_seed", None) == "default":
        config.option.randomly_seed = 0
    # A test's subprocesses hash strings differently from the test, as in production.
    os.environ["PYTHONHASHSEED"] = "2" if hasattr(config, "workerinput") else "1"


@pytest.fixture(scope="module", autouse=True)
def _collect_garbage(request):
    """Report a module's unclosed resources at its end, instead of in an unrelated later test."""
    yield
    if request.config.option.random:
        gc.collect()
