"""Generates lists of events with arbitrary data, to test how they are stored."""

from hypothesis import strategies as st

from coordination.kernel.events import StoreEvent

NOW_US = 1_800_000_000_000_000

_texts = st.text(st.characters(codec="utf-8", exclude_characters="\0"), max_size=4)
_times = st.integers(NOW_US - 10**9, NOW_US + 10**9)
_scalars = st.none() | st.booleans() | st.integers(-(2**70), 2**70) | _times | _texts | st.just(0.5)
_values = _scalars | st.lists(_scalars, max_size=2) | st.dictionaries(_texts, _scalars, max_size=2)
_datas = st.fixed_dictionaries(
    {}, optional={"until": _times, "count": st.integers(0, 9), "a": _values, "": _values}
)


@st.composite
def event_lists(draw: st.DrawFn) -> list[StoreEvent]:
    """Return lock events in feed order."""
    seqs = sorted(draw(st.sets(st.integers(1, 10**6), min_size=1, max_size=6)))
    return [
        StoreEvent(
            kind=draw(_texts),
            object="lock",
            name=draw(_texts),
            version=seq,
            at_us=draw(_times),
            node=draw(_texts),
            data=draw(_datas),
            id=draw(st.integers(1, 2**40)),
            seq=seq,
        )
        for seq in seqs
    ]
