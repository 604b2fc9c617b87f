"""Random sequences of calls get the same answers from django-redis and from each backend.

`expected_of` lists the differences, each of which docs/reference/cache-details.md documents.
"""

import asyncio
from collections import namedtuple
from decimal import Decimal
from fractions import Fraction
from http import HTTPStatus

import pytest
from django.core.cache.backends.base import DEFAULT_TIMEOUT
from django_redis.cache import RedisCache
from hypothesis import Phase, example, given, settings
from hypothesis import strategies as st

KEYS = ["a", "b", "", 7, "é*"]
VERSIONS = [None, 0, 2]
EXAMPLES = 20
STEP_S = 1_000
"""Timeouts are multiples of this, so that the time that a test takes does not show in them."""
JSON = {"SERIALIZER": "django_redis.serializers.json.JSONSerializer"}

Call = namedtuple("Call", "method args kwargs")
Computation = namedtuple("Computation", "calls result")
"""A `default` of `get_or_set` that makes calls of its own, and then returns or raises `result`."""

keys = st.sampled_from(KEYS)
values = st.sampled_from(
    [None, 0, 1, -5, 2**53, 2**63 - 1, 10**30, 1.5, True, "", "12", [], (1, 2), {1: "é"}]
) | st.sampled_from([HTTPStatus.OK, Decimal("2.5")])
timeouts = st.sampled_from(
    [DEFAULT_TIMEOUT, None, 0, -1, 2000, 3000.5, Decimal(4000), Decimal(0), Fraction(10_001, 2)]
)
deltas = st.sampled_from([1, 0, -3, 2**53, 2**64, 0.5])
patterns = st.sampled_from(["*", "a*", "?", "[ab]", "é\\*", "none"])


def call(method, *args, **kwargs):
    options = st.fixed_dictionaries({}, optional={"version": st.sampled_from(VERSIONS), **kwargs})
    return st.builds(Call, st.just(method), st.tuples(*args), options)


def computations(calls):
    results = st.sampled_from([None, 1, (1, 2), "computed", ZeroDivisionError])
    return st.builds(Computation, calls, results)


# Not a deletion or a set() that expires at once: after those, Concord does not store the result.
inner_calls = st.one_of(
    call("get", keys),
    call("set", keys, values),
    call("add", keys, values),
    call("get_or_set", keys, computations(st.just([]))),
)
DJANGO_CALLS = [
    call("get", keys, default=values),
    call("get_many", st.lists(keys, max_size=3)),
    call("has_key", keys),
    call("set", keys, values, timeout=timeouts),
    call("set", keys, st.sampled_from([b"7", lambda: "cannot be serialized"])),
    call("set_many", st.dictionaries(keys, values), timeout=timeouts),
    call("add", keys, values, timeout=timeouts),
    call("get_or_set", keys, values, timeout=timeouts),
    call("get_or_set", keys, computations(st.lists(inner_calls, max_size=2)), timeout=timeouts),
    call("touch", keys, timeout=timeouts),
    call("incr", keys, delta=deltas),
    call("decr", keys, delta=deltas),
    call("incr_version", keys),
    call("decr_version", keys),
    call("delete", keys),
    call("delete_many", st.lists(keys, max_size=3)),
    st.just(Call("clear", (), {})),
]
DJANGO_REDIS_CALLS = [
    call("set", keys, values, timeout=timeouts, nx=st.booleans()),
    call("set", keys, values, timeout=timeouts, xx=st.booleans()),
    call("incr", keys, delta=st.sampled_from([1, -3]), ignore_key_check=st.booleans()),
    call("ttl", keys),
    call("persist", keys),
    call("expire", keys, st.sampled_from([DEFAULT_TIMEOUT, 0, -1, 2000])),
    call("keys", patterns),
    call("iter_keys", patterns),
    call("delete_pattern", patterns),
]
FILL = Call("set_many", ({"a": 1, "b": "text", 7: 1.5},), {"timeout": 9000})


def computing(*calls):
    return Call("get_or_set", ("", Computation(calls, "outer")), {})


class Caller:
    """Makes calls to one cache, and describes their results so that they can be compared."""

    def __init__(self, cache, runner=None):
        self.cache = cache
        self._runner = runner

    def answer(self, method, args, kwargs, *, is_inner=False):
        inner_answers = []
        args = [self._function(each, inner_answers) for each in args]
        is_async = self._runner and not is_inner and hasattr(self.cache, f"a{method}")
        try:
            if is_async and not kwargs.keys() & {"nx", "xx", "ignore_key_check"}:
                result = self._runner.run(getattr(self.cache, f"a{method}")(*args, **kwargs))
            else:
                result = getattr(self.cache, method)(*args, **kwargs)
        except Exception as error:  # noqa: BLE001
            return error
        if method in ("keys", "iter_keys"):
            result = sorted(result)
        elif method == "ttl" and result:
            result = round(result / STEP_S)
        return repr(result), inner_answers

    def _function(self, argument, answers):
        def compute():
            for each in argument.calls:
                answer = self.answer(*each, is_inner=True)
                # Of a set(), only the effect counts.
                is_hidden = each.method == "set" or isinstance(answer, Exception)
                answers.append(None if is_hidden else answer)
            if argument.result is ZeroDivisionError:
                raise ZeroDivisionError
            return argument.result

        return compute if isinstance(argument, Computation) else argument


def expected_of(reference, each, *, has_extras):
    """Make the call to django-redis, and return the answer that Concord must give."""
    method, args, kwargs = each
    cache, version = reference.cache, kwargs.get("version")
    if method.endswith("_version") and cache.get(args[0], "missing", version) is None:
        # django-redis takes a cached None for a missing key, unlike Django.
        cache.set(args[0], "none", cache.ttl(args[0], version), version)
        moved_to = getattr(cache, method)(*args, **kwargs)
        cache.set(args[0], None, cache.ttl(args[0], moved_to), moved_to)
        return repr(moved_to), []
    existed = method == "touch" and cache.has_key(args[0], version)
    answer = reference.answer(*each)
    if isinstance(answer, Exception):
        return answer
    if method == "touch":
        return repr(existed), []
    if method == "set_many":
        return "[]", []
    if method in ("set", "delete_many") and not has_extras:
        return "None", []
    return answer


def contents(read):
    """Return each key's value and its time to live in steps. `read` gives them for one key."""
    found = {(key, version): read(key, version) for key in KEYS for version in range(-1, 4)}
    return {
        place: (repr(stored[0]), stored[1] and round(stored[1] / 1000 / STEP_S))
        for place, stored in found.items()
        if stored is not None
    }


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize(
    ("is_async", "options"), [(False, {}), (True, {}), (False, JSON)], ids=["sync", "async", "json"]
)
def test_same_calls_get_the_same_answers(make, backend, own_redis, is_async, options):
    has_extras = backend == "WriteNotifyCache"
    client = {"CLIENT_CLASS": "django_redis.client.DefaultClient"}
    server = own_redis.url.rpartition("/")[0]
    theirs = RedisCache(f"{server}/1", {"TIMEOUT": 7000, "OPTIONS": options})
    ours = make(at=f"{server}/2", TIMEOUT=7000, options=options | client)
    calls = st.one_of(DJANGO_CALLS + DJANGO_REDIS_CALLS * has_extras)

    def read_theirs(key, version):
        value = theirs.get(key, read_theirs, version)
        return None if value is read_theirs else (value, theirs.pttl(key, version))

    def read_ours(key, version):
        (stored,) = ours.tiers.values.read([ours.name_of(key, version)])
        return stored and (ours.get(key, version=version), stored.ttl_ms)

    @settings(max_examples=EXAMPLES, phases=[Phase.explicit, Phase.generate])
    @given(st.lists(calls, min_size=8, max_size=20))
    @example([computing(Call("get_or_set", ("", Computation([], "inner")), {}))])
    @example([computing(Call("get_or_set", ("", Computation([], ZeroDivisionError)), {}))])
    @example([computing(Call("set", ("", "other"), {}))])
    @example([Call("set", ("a", 1), {"timeout": Decimal(4000)})])
    @example([Call("incr_version", ("a",), {})])
    @example([Call("incr", ("a", "2"), {})])
    def compare(sequence):
        theirs.clear()
        ours.clear()
        for each in [FILL, *sequence]:
            expected = expected_of(Caller(theirs, runner), each, has_extras=has_extras)
            answer = Caller(ours, runner).answer(*each)
            if isinstance(expected, Exception):
                assert isinstance(answer, type(expected)), each
            else:
                assert answer == expected, each
        assert contents(read_ours) == contents(read_theirs)

    with asyncio.Runner() as loop:
        runner = loop if is_async else None
        try:
            compare()
        finally:
            theirs.client.do_close_clients()
