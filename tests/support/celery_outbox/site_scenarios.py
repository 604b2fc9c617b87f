"""Runs a module's tests at the same time on one site, because they mostly wait for leases."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.celery_outbox.site import celery_site

ON_EACH_BROKER = pytest.mark.parametrize(
    "broker", ["redis", pytest.param("rabbitmq", marks=pytest.mark.soak)]
)

_outcomes = {}


def overlapping(scenario):
    """Make a test of `scenario(site, **parameters)`. One parameter must be `broker`."""

    def test(request):
        __tracebackhide__ = True
        if request.node.nodeid not in _outcomes:
            _run_selected(request)
        _outcomes[request.node.nodeid].result()

    test.scenario = scenario
    test.__name__ = scenario.__name__
    test.pytestmark = getattr(scenario, "pytestmark", [])
    names = [name for name in _parameters(scenario) if name != "broker"]
    return pytest.mark.usefixtures("broker", *names)(test)


def _parameters(scenario):
    return scenario.__code__.co_varnames[1 : scenario.__code__.co_argcount]


def _run_selected(request):
    """Run this module's selected scenarios for one broker, after its `prepare(site)`."""
    broker = request.node.callspec.params["broker"]
    items = [
        item
        for item in request.session.items
        if item.path == request.path and hasattr(item.function, "scenario")
        if item.callspec.params["broker"] == broker
    ]
    with celery_site(request, broker) as site, ThreadPoolExecutor(len(items)) as threads:
        request.module.prepare(site)
        for item in items:
            scenario = item.function.scenario
            values = [item.callspec.params[name] for name in _parameters(scenario)]
            _outcomes[item.nodeid] = threads.submit(scenario, site, *values)
