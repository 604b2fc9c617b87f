"""The endpoint through which other services call this project's participants."""

import json
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import Any

import pytest
from django.conf import settings as django_settings
from django.db import connections
from django.test import Client, override_settings

from coordination import TCC, participant
from coordination.kernel.http_signatures import SIGNATURE, SignedRequest, is_valid_response
from coordination.security import failures
from coordination.transactions.participants.context import Context
from coordination.transactions.stores.tables import Barrier, Witness
from tests.support.databases import ALIASES
from tests.support.transactions import broker, ledger
from tests.support.transactions.spans import Traced, trace_of

pytestmark = [
    pytest.mark.django_db(transaction=True, databases=ALIASES),
    pytest.mark.urls("tests.support.http.urls"),
]

ADDRESS = "/concord/branches/"
SECRET, OTHER = "s" * 32, "t" * 32
GID = "shop-00000001-0000000000000001"
CALLERS = {
    "shop": {"KEYS": {"2026": SECRET, "2027": OTHER}, "PARTICIPANTS": ["test.*"]},
    "third": {"KEYS": {"2026": "u" * 32}, "PARTICIPANTS": ["test.*"]},
    "guest": {"KEYS": {"2026": "v" * 32}, "PARTICIPANTS": ["nothing.*"]},
}


@participant("test.http.told", using="bank_b")
def with_after_commit_task(ctx: Context, cents: int) -> None:
    from celery import signature

    ledger.add(ctx, using="bank_b", cents=cents)
    ctx.after_commit(signature("test.http.after", queue="test.http"))


@participant("test.http.commits", using="bank_b")
def commits(ctx: Context, cents: int) -> None:
    ledger.add(ctx, using="bank_b", cents=cents)
    ledger.execute("bank_b", "COMMIT")


class Slow(TCC):
    """Its confirm blocks until the test releases it."""

    name = "test.http.slow"
    using = "bank_b"
    external = False
    begun = threading.Event()
    go = threading.Event()

    def reserve(self, ctx: Context) -> None: ...

    def confirm(self, ctx: Context) -> None:
        self.begun.set()
        self.go.wait(20)

    def cancel(self, ctx: Context) -> None: ...


@pytest.fixture(autouse=True)
def _project(transactional_db: None) -> Iterator[None]:
    broker.clear()
    changes = django_settings.COORDINATION | {"HTTP_CALLERS": CALLERS}
    with ledger.ledgers(), override_settings(COORDINATION=changes):
        yield


@dataclass(frozen=True, slots=True)
class EndpointResponse:
    status: int
    body: dict[str, Any]
    headers: Any


def request_body(phase: str = "prepare", **changes: Any) -> dict[str, Any]:
    return {
        "version": 1,
        "phase": phase,
        "gid": GID,
        "branch": f"cc:{GID}:1",
        "participant": "test.b.add",
        "args": {"cents": 10},
        "remaining_ms": 5_000 if phase == "prepare" else None,
        "attempt": 1,
        **changes,
    }


def post(
    payload: dict[str, Any] | bytes,
    *,
    sender: str = "shop",
    secret: str = SECRET,
    key: str = "2026",
    age_ms: int = 0,
    target: str = ADDRESS,
    headers: dict[str, str] | None = None,
) -> EndpointResponse:
    body = payload if isinstance(payload, bytes) else json.dumps(payload).encode()
    issued_ms = time.time_ns() // 1_000_000 - age_ms
    request = SignedRequest(
        method="POST",
        target=target,
        sender=sender,
        key=key,
        nonce="n" * 24,
        issued_ms=issued_ms,
        expires_ms=issued_ms + 300_000,
        body=body,
    )
    signed = request.headers(secret) | (headers or {})
    response = Client(enforce_csrf_checks=True).post(
        ADDRESS, body, content_type="application/json", headers=signed
    )
    signature = response.headers.get(SIGNATURE, "")
    right = is_valid_response(
        secret,
        signature,
        request=request.signature(secret),
        status=response.status_code,
        body=response.content,
    )
    assert right == (response.status_code not in (401, 413))
    return EndpointResponse(
        response.status_code, json.loads(response.content or b"{}"), response.headers
    )


def test_a_prepared_branch_is_committed() -> None:
    assert (post(request_body()).status, post(request_body()).body) == (200, {"vote": "yes"})
    assert ledger.prepared("bank_b") == [f"cc:{GID}:1"]

    ends = [post(request_body("commit")) for _ in range(2)]
    assert [end.status for end in ends] == [200, 200]
    assert (ledger.amount("bank_b"), ledger.prepared("bank_b")) == (110, [])


def test_a_prepared_branch_is_cancelled() -> None:
    post(request_body())
    assert [post(request_body("cancel")).status for _ in range(2)] == [200, 200]
    late = post(request_body())

    assert (late.status, late.body["vote"]) == (409, "no")
    assert (ledger.amount("bank_b"), ledger.prepared("bank_b")) == (100, [])


def test_prepare_after_a_cancel_is_rejected() -> None:
    assert post(request_body("cancel")).status == 200

    assert post(request_body()).status == 409
    assert ledger.prepared("bank_b") == []


@pytest.mark.parametrize(("phase", "amount"), [("commit", 90), ("cancel", 100)])
def test_tcc_participant_is_called_the_same_way(phase: str, amount: int) -> None:
    hold = {"participant": "test.b.hold", "args": {"cents": 10}}
    assert [post(request_body(**hold)).status for _ in range(2)] == [200, 200]
    assert [post(request_body(phase, **hold)).status for _ in range(2)] == [200, 200]

    assert ledger.amount("bank_b") == amount


def test_no_vote_includes_its_reason() -> None:
    refused = post(request_body(args={"cents": -500}))

    assert (refused.status, refused.body["reason"]) == (409, "insufficient funds")


def test_branch_without_writes_votes_read_only() -> None:
    assert post(request_body(participant="test.a.read", args={})).body == {"vote": "read_only"}


def test_participant_that_commits_by_itself_is_reported() -> None:
    refused = post(request_body(participant="test.http.commits"))

    assert (refused.status, refused.body["committed"]) == (409, True)


def test_spans_join_the_callers_trace(traced: Traced) -> None:
    headers = {"traceparent": f"00-{'a' * 32}-{'b' * 16}-01"}
    post(request_body(), headers=headers)
    post(request_body("commit"), headers=headers)

    assert [span["name"] for span in traced.spans] == ["concord.prepare", "concord.finish"]
    assert {trace_of(span) for span in traced.spans} == {f"0x{'a' * 32}"}
    assert {span["parent_id"] for span in traced.spans} == {f"0x{'b' * 16}"}


def test_after_commit_task_is_sent() -> None:
    post(request_body(participant="test.http.told"))
    assert broker.messages("test.http") == []
    post(request_body("commit", participant="test.http.told"))

    assert [message.task for message in broker.messages("test.http")] == ["test.http.after"]


def test_contradicting_phase_gets_409() -> None:
    other = {"branch": f"cc:{GID}:2"}
    post(request_body())
    post(request_body("commit"))

    assert post(request_body("cancel")).status == 409
    assert post(request_body("commit", **other)).status == 409


def test_busy_branch_gets_425() -> None:
    slow = {"participant": "test.http.slow", "args": {}}
    Slow.begun.clear()
    Slow.go.clear()
    assert post(request_body(**slow)).status == 200
    with ThreadPoolExecutor(1) as threads:
        first = threads.submit(_in_thread, lambda: post(request_body("commit", **slow)).status)
        assert Slow.begun.wait(20)
        second = post(request_body("commit", **slow))
        Slow.go.set()

        assert (second.status, second.headers["Retry-After"], first.result()) == (425, "1", 200)


def _in_thread(call: Callable[[], int]) -> int:
    try:
        return call()
    finally:
        connections.close_all()


# Authentication and authorization


@pytest.mark.parametrize(
    "changes",
    [
        {"secret": "x" * 32},
        {"sender": "nobody"},
        {"sender": "third"},
        {"key": "2028"},
        {"key": "2027"},
        {"age_ms": 301_000},
        {"age_ms": -301_000},
        {"target": "/elsewhere/"},
        {"headers": {"Concord-From": ""}},
        {"headers": {"Concord-Nonce": "short"}},
        {"headers": {"Concord-Issued": "soon"}},
        {"headers": {"Concord-Expires": "9" * 15}},
        {"headers": {"Concord-Expires": "9" * 17}},
        {"headers": {"Concord-Signature": "v1=ü"}},
        {"headers": {"Concord-Signature": "v2=" + "0" * 64}},
    ],
    ids=str,
)
def test_request_without_a_valid_signature_has_no_effect(changes: dict[str, Any]) -> None:
    assert post(request_body(), **changes).status == 401
    assert (ledger.prepared("bank_b"), Witness.objects.using("bank_b").count()) == ([], 0)


def test_every_key_of_a_caller_is_accepted() -> None:
    assert post(request_body(), key="2027", secret=OTHER).status == 200


def test_request_for_another_callers_transaction_gets_403() -> None:
    gid = GID.replace("shop", "third")
    foreign = {"gid": gid, "branch": f"cc:{gid}:1"}

    assert post(request_body(**foreign)).status == 403
    assert ledger.prepared("bank_b") == []


@pytest.mark.parametrize(
    "name", ["test.http.unknown", "concord.counter.add", "concord.queue.publish", ""]
)
def test_unknown_participant_votes_no_and_its_cancel_succeeds(name: str) -> None:
    refused = post(request_body(participant=name))
    assert (refused.status, "not registered" in refused.body["reason"]) == (409, True)

    assert post(request_body("commit", participant=name)).status == 425
    assert post(request_body("cancel", participant=name)).status == 200
    assert post(request_body()).status == 409, "the cancel must block a later prepare"


def test_forbidden_participant_votes_no() -> None:
    gid = GID.replace("shop", "guest")
    own = {"gid": gid, "branch": f"cc:{gid}:1"}

    assert post(request_body(**own), sender="guest", secret="v" * 32).status == 409
    assert ledger.prepared("bank_b") == []


def test_cancel_for_an_unknown_participant_rolls_back_a_prepared_branch() -> None:
    post(request_body())
    assert post(request_body("cancel", participant="test.http.unknown")).status == 200
    assert ledger.prepared("bank_b") == []

    hold = {"branch": f"cc:{GID}:2"}
    post(request_body(participant="test.b.hold", **hold))
    unknown = post(request_body("cancel", participant="test.http.unknown", **hold))
    assert unknown.status == 425, "only the participant's own code can release its reservation"
    kept = Barrier.objects.using("bank_b").get(branch_gid=f"cc:{GID}:2")
    assert (kept.op, kept.reason) == ("try", "try")


def test_request_is_not_forwarded_to_another_service() -> None:
    url = {"URL": "https://far.example/", "KEYS": {"k": SECRET}}
    changes = django_settings.COORDINATION | {"HTTP_PARTICIPANTS": {"test.*": url}}
    with override_settings(COORDINATION=changes):
        assert post(request_body()).status == 409


def test_no_request_is_accepted_without_configured_callers() -> None:
    with override_settings(COORDINATION=django_settings.COORDINATION | {"HTTP_CALLERS": {}}):
        assert post(request_body()).status == 401


# Malformed requests


@pytest.mark.parametrize(
    "payload",
    [
        b"{",
        b"[]",
        b"[" * 100_000,
        b"\xff",
        request_body(version=2),
        request_body(phase="finish"),
        request_body(phase=None),
        request_body(gid="no gid"),
        request_body(gid=None),
        request_body(branch=f"cc:{GID}:0"),
        request_body(branch=f"cc:{GID}:99999"),
        request_body(branch=f"cc:{GID[:-1]}2:1"),
        request_body(branch=1),
        request_body(participant=["test.b.add"]),
        request_body(args=[]),
        request_body(args=None),
        request_body(remaining_ms=None),
        request_body(remaining_ms="5000"),
        request_body(remaining_ms=1.5),
    ],
    ids=lambda payload: repr(payload)[-30:],
)
def test_malformed_request_gets_400(payload: dict[str, Any] | bytes) -> None:
    assert post(payload).status == 400
    assert ledger.prepared("bank_b") == []


@pytest.mark.parametrize("remaining_ms", [0, -1])
def test_a_prepare_after_the_deadline_is_refused(remaining_ms: int) -> None:
    assert post(request_body(remaining_ms=remaining_ms)).status == 409


def test_unexpected_participant_arguments_are_rejected() -> None:
    assert post(request_body(args={"sense": "none"})).status == 409
    assert post(request_body("cancel", args={"sense": "none"})).status == 200


@pytest.mark.parametrize("body", [b"", b" " * (1024 * 1024 + 1)], ids=len)
def test_oversized_body_or_missing_content_length_is_rejected(body: bytes) -> None:
    assert post(body).status == 413


@pytest.mark.parametrize("method", ["get", "put", "delete"])
def test_only_post_is_allowed(method: str) -> None:
    assert getattr(Client(), method)(ADDRESS).status_code == 405


@participant("test.http.raises", using="bank_b")
def raises(ctx: Context, cents: int) -> None:
    raise KeyError(cents)


def test_service_keeps_the_traceback_and_sends_its_frames_without_source() -> None:
    sent = post(request_body(participant="test.http.raises", attempt=30)).body["failure"]
    (saved,) = failures.recent("transaction", GID)

    assert sent["traceback"].endswith("in raises\nKeyError: 10")
    assert (saved.attempt, saved.worker) == (30, sent["worker"])
    assert "raise KeyError(cents)" in saved.texts["traceback"]


@participant("test.http.verbose", using="bank_b")
def verbose(ctx: Context, card: dict[str, str], *, raises: bool) -> None:
    reason = f"{card.pop('password')} is refused" + "." * 900_000
    if raises:
        raise ValueError(reason)
    ctx.vote_no(reason)


@pytest.mark.parametrize("raises", [False, True])
def test_reason_is_cut_and_lacks_a_secret_that_the_participant_has_removed(raises: bool) -> None:
    args = {"card": {"password": "Zq-plum"}, "raises": raises}
    refused = post(request_body(participant="test.http.verbose", args=args))

    assert (refused.status, len(refused.body["reason"])) == (409, 2_000)
    assert "Zq" not in json.dumps(refused.body)
