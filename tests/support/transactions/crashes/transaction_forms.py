"""The forms that a transaction can take, for `statement_faults.py`."""

from dataclasses import dataclass, field, replace


@dataclass(frozen=True)
class Form:
    """One kind of transaction. `parts` names its participants, as `<mode>.<database alias>`."""

    parts: tuple[str, ...]
    options: dict[str, str] = field(default_factory=dict)
    pivot: int | None = None
    violators: tuple[int | None, ...] = (None,)
    """For each series of faults, the part that also violates a deferred constraint."""
    in_workers: bool = False
    transactions: int = 1
    then: str | None = None
    """After the submit: "cancel", or "sweep" after the first messages are lost."""

    @property
    def voters(self):
        return range(len(self.parts) if self.pivot is None else self.pivot + 1)

    @property
    def nested(self):
        return any(name.startswith("nest.") for name in self.parts)

    @property
    def committed_effects(self):
        """The steps that each part has taken after a commit."""
        effects = {}
        for index, name in enumerate(self.parts):
            effects[str(index)] = ["do", "confirm"] if name.startswith("tcc.") else ["do"]
            if name.startswith("nest."):
                effects[f"{index}.inner"] = ["do"]
        return effects


TWO = ("xa.bank_a", "xa.bank_b")
SAGA = ("saga.bank_a", "saga.bank_b", "xa.bank_a")
INLINE = {
    "one phase": Form(("xa.bank_a",), violators=(None, 0)),
    "last agent": Form(("xa.bank_a", "xa.default"), violators=(None, 0, 1)),
    "2pc": Form(TWO, violators=(None, 1)),
    "3pc": Form(TWO, {"protocol": "3pc"}),
    "paxos": Form(("xa.bank_a", "xa.default"), {"protocol": "paxos"}, violators=(None, 0)),
    "register": Form(("xa.bank_a", "xa.default"), {"register": "registers"}, violators=(None, 0)),
    "last resource": Form(("xa.bank_a", "last.bank_b"), violators=(None, 1)),
    "tcc": Form(("tcc.bank_a", "xa.default"), violators=(None, 1)),
    "saga": Form(SAGA, {"protocol": "saga"}, pivot=1, violators=(None, 1)),
    "nested": Form(("nest.bank_a", "xa.default")),
}
IN_WORKERS = {
    f"{name} in workers": replace(form, in_workers=True)
    for name, form in {
        "one phase": Form(("xa.bank_a",)),
        "last agent": Form(("xa.default",), violators=(None, 0)),
        "2pc": Form(("xa.default", "tcc.bank_a"), violators=(None, 1)),
        "3pc": Form(TWO, {"protocol": "3pc"}),
        "saga": Form(SAGA[:2], {"protocol": "saga"}, violators=(1,)),
        "nested": Form(("nest.default",)),
        "batch": Form(TWO, transactions=2, violators=(1,)),
        "cancel": Form(TWO, then="cancel"),
        "sweep": Form(("xa.bank_a",), then="sweep"),
    }.items()
}
FORMS = INLINE | IN_WORKERS
