"""How `TransactionRecord` rows are packed, which the observer and the pruner both need."""

from coordination.base.observer.storage.record_format import RecordFormat

PACKED_RECORDS = RecordFormat(
    table="concord_transaction_record",
    names=("gid",),
    order="begun_at",
    ended="ended_at",
    constants={
        "state": "'committed'::text",
        "outcome": "'committed'::text",
        "reason": "''::text",
        "heuristic": "''::text",
        "gap": "false",
    },
    condition="""NOT r.branches @? '$[*] ? (@.reason != "" || @.error != "")'
        AND (SELECT audited_at FROM concord_transaction WHERE gid = r.gid) IS NOT NULL""",
)
