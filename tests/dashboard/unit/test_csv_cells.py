"""No exported cell becomes a spreadsheet formula."""

import pytest

from dashboard.lists.export import csv_cell


@pytest.mark.cases(quick=0, ci=10)
@pytest.mark.parametrize("sign", "=+-@\uff1d\uff0b\uff0d\uff20")
@pytest.mark.parametrize("lead", ["", "  ", "\t", "\r", "\n", "\u3000", "\ufeff", '"'])
def test_a_formula_is_prefixed_with_an_apostrophe(lead, sign):
    assert csv_cell(f"{lead}{sign}1").startswith(f"'{lead}")


@pytest.mark.parametrize(
    ("value", "cell"),
    [
        ("a;=1+1", "a;'=1+1"),
        ("a=b; c-d", "a=b; c-d"),
        (-5, "-5"),
        (None, ""),
        (True, "true"),
        ({"库存": [1]}, '{"库存": [1]}'),
    ],
)
def test_other_values_keep_their_form(value, cell):
    assert csv_cell(value) == cell
