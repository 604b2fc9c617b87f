"""How Concord interprets an HTTP participant's responses, including invalid ones."""

import json
import socket
import ssl
import threading
import time
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from coordination import distributed_transaction
from coordination.connections import http
from coordination.connections.http import REPLY_BYTES_MAX, NoHttpReply
from coordination.security import failures
from coordination.transactions.branches.http import finish, finish_all, prepare, prepare_all
from coordination.transactions.core.types import (
    ActualOutcome,
    BranchBallot,
    BranchResult,
    BranchWork,
    Form,
    Mode,
    Outcome,
    Vote,
)
from coordination.transactions.errors import RetryLater
from tests.support.connections.certificates import write_certificate
from tests.support.deadlines import within
from tests.support.http.example_service import called
from tests.support.http.scripted_service import Answer, Scripted, scripted
from tests.support.runtime.forked_child import fork, succeeded

WORK = BranchWork(
    gid="bank-00000001-0000000000000001",
    seq=1,
    participant="far.add",
    using="",
    mode=Mode.HTTP,
    form=Form.PREPARE,
    args={"n": 1},
    remaining_ms=5_000,
)


@pytest.fixture
def service() -> Iterator[Scripted]:
    with scripted() as running, called(running.url, timeout=20):
        yield running
        http.close_idle()


def trickle(bytes_at_once: int, server: Scripted) -> Any:
    """Return a writer that sends the body very slowly."""

    def write(to: Any, body: bytes) -> None:
        for index in range(0, len(body), bytes_at_once):
            to.write(body[index : index + bytes_at_once])
            to.flush()
            if server.done.wait(0.05):
                return

    return write


@pytest.mark.parametrize(
    ("body", "vote", "actual"),
    [
        (b"", Vote.YES, None),
        (b"{}", Vote.YES, None),
        (b'{"vote": "yes", "more": 1}', Vote.YES, None),
        (b'{"vote": "read_only"}', Vote.READ_ONLY, ActualOutcome.READ_ONLY),
    ],
)
def test_200_is_a_yes(
    service: Scripted, body: bytes, vote: Vote, actual: ActualOutcome | None
) -> None:
    service.answer = Answer(body=body)
    ballot = prepare(WORK)

    assert (ballot.vote, ballot.actual) == (vote, actual)


def test_409_is_a_no_vote_that_still_gets_a_cancel(service: Scripted) -> None:
    service.answer = Answer(status=409, body=b'{"reason": "sold out"}')
    ballot = prepare(WORK)

    assert (ballot.vote, ballot.actual, ballot.reason) == (Vote.NO, None, "sold out")


def test_no_vote_with_committed_work_is_a_heuristic_commit(service: Scripted) -> None:
    service.answer = Answer(status=409, body=b'{"reason": "oh", "committed": true}')

    assert prepare(WORK).actual is ActualOutcome.HEURISTIC_COMMIT


def test_request_contains_all_protocol_fields(service: Scripted) -> None:
    prepare(WORK)
    finish(WORK, Outcome.COMMITTED)
    finish(WORK, Outcome.ABORTED)
    asked = [json.loads(body) for body in service.bodies]

    assert [question["phase"] for question in asked] == ["prepare", "commit", "cancel"]
    assert asked[0] == {
        "version": 1,
        "phase": "prepare",
        "gid": WORK.gid,
        "branch": f"cc:{WORK.gid}:1",
        "participant": "far.add",
        "args": {"n": 1},
        "remaining_ms": 5_000,
        "attempt": 1,
        "wants_result": True,
    }
    assert asked[1]["remaining_ms"] is None


@pytest.mark.parametrize(
    ("headers", "retry_ms"),
    [
        ({"Retry-After": "7"}, 7_000),
        ({"Retry-After": "86400"}, 60_000),
        ({"Retry-After": "-1"}, 0),
        ({"Retry-After": "Wed, 21 Oct 2099 07:28:00 GMT"}, 0),
        ({}, 0),
    ],
)
def test_425_is_retried_after_a_bounded_retry_after(
    service: Scripted, headers: dict[str, str], retry_ms: int
) -> None:
    service.answer = Answer(status=425, headers=headers)
    for ask in (lambda: prepare(WORK), lambda: finish(WORK, Outcome.COMMITTED)):
        with pytest.raises(RetryLater) as asked:
            ask()
        assert asked.value.retry_ms == retry_ms


@pytest.mark.parametrize("status", [201, 204, 301, 302, 307, 400, 401, 404, 500, 503])
def test_unexpected_status_is_retried_even_if_signed(service: Scripted, status: int) -> None:
    service.answer = Answer(
        status=status,
        body=b"" if status == 204 else b"{}",
        headers={"Location": service.url + "elsewhere"},
    )
    with pytest.raises(RetryLater, match=str(status)):
        prepare(WORK)
    with pytest.raises(RetryLater):
        finish(WORK, Outcome.ABORTED)
    assert len(service.bodies) == 2, "a redirect is not followed"


@pytest.mark.parametrize("status", [200, 409, 425])
def test_response_without_a_valid_signature_is_rejected(service: Scripted, status: int) -> None:
    service.answer = Answer(status=status, signed=False)
    with pytest.raises(RetryLater, match="not signed"):
        prepare(WORK)


def test_response_signed_for_another_request_is_rejected(service: Scripted) -> None:
    prepare(WORK)
    replayed = {"Concord-Signature": "v1=" + "a" * 64}
    service.answer = Answer(signed=False, headers=replayed)
    with pytest.raises(RetryLater, match="not signed"):
        prepare(WORK)


@pytest.mark.parametrize(
    "body", [b"yes", b"[]", b'"yes"', b"{", b'{"vote": "maybe"}', b"\xff", b"[" * 60_000]
)
def test_malformed_body_is_retried(service: Scripted, body: bytes) -> None:
    service.answer = Answer(body=body)
    with pytest.raises(RetryLater):
        prepare(WORK)


def test_oversized_response_is_not_read(service: Scripted) -> None:
    service.answer = Answer(body=b" " * (REPLY_BYTES_MAX + 1))
    with pytest.raises(RetryLater, match="more than"):
        prepare(WORK)


def test_endless_response_is_not_read(service: Scripted) -> None:
    endless = b" " * 2 * REPLY_BYTES_MAX
    service.answer = Answer(body=endless, headers={"Content-Length": str(2**60)})
    with pytest.raises(RetryLater, match="more than"):
        prepare(WORK)


def test_truncated_response_is_rejected(service: Scripted) -> None:
    service.answer = Answer(
        body=b"{}", headers={"Content-Length": "3"}, write=lambda to, body: to.write(body)
    )
    with pytest.raises(RetryLater, match="cut off"):
        prepare(WORK)


@pytest.mark.cases(ci=1)
@pytest.mark.alone
@pytest.mark.parametrize("remaining_ms", [300, 5_000])
def test_slow_body_is_limited_by_the_call_timeout(service: Scripted, remaining_ms: int) -> None:
    service.answer = Answer(body=b" " * 10_000, write=trickle(1, service))
    with within(0.4):
        with called(service.url, timeout=0.4), pytest.raises(RetryLater, match="in time"):
            prepare(replace(WORK, remaining_ms=remaining_ms))


@pytest.mark.alone
def test_slow_headers_are_limited_by_the_call_timeout() -> None:
    done = threading.Event()
    with socket.create_server(("127.0.0.1", 0)) as listener:

        def serve() -> None:
            client, _ = listener.accept()
            with client:
                client.recv(65_536)
                while not done.wait(0.05):
                    try:
                        client.sendall(b"H")
                    except OSError:
                        return

        thread = threading.Thread(target=serve, daemon=True)
        thread.start()
        with within(0.4), pytest.raises(NoHttpReply, match="in time"):
            url = f"http://127.0.0.1:{listener.getsockname()[1]}/"
            http.post(url, b"{}", {}, until=time.monotonic() + 0.4)
        done.set()
        thread.join(timeout=20)


def test_refused_connection_is_retried() -> None:
    with called("http://127.0.0.1:1/"), pytest.raises(RetryLater, match="Connection refused"):
        prepare(WORK)


def test_a_header_cannot_be_smuggled_in() -> None:
    with pytest.raises(ValueError, match="line break"):
        http.post("http://127.0.0.1:1/", b"", {"X": "a\r\nY: b"}, until=time.monotonic() + 1)


# Concurrent requests


def test_services_are_called_concurrently_and_fail_independently(
    service: Scripted,
) -> None:
    together = threading.Barrier(3)

    def write(to: Any, body: bytes) -> None:
        together.wait(timeout=20)
        to.write(body)

    service.answer = Answer(write=write)
    works = [replace(WORK, seq=seq) for seq in (1, 2, 3)]
    assert [each.vote for each in prepare_all(works) if isinstance(each, BranchBallot)] == [
        Vote.YES
    ] * 3

    nowhere = replace(WORK, participant="nowhere.add")
    ended = finish_all([*works, nowhere], Outcome.COMMITTED)
    assert [type(each) for each in ended] == [BranchResult, BranchResult, BranchResult, RetryLater]


# Connections


def test_connection_is_reused(service: Scripted) -> None:
    for _ in range(3):
        prepare(WORK)

    assert len(service.connections) == 1


def test_idle_connection_that_the_service_closed_is_replaced(service: Scripted) -> None:
    service.answer = Answer(headers={"Connection": "keep-alive"})
    for _ in range(2):
        prepare(WORK)
        # The server closes the connection after it has promised to keep it alive.
        service.answer = Answer(write=lambda to, body: to.write(body))
    prepare(WORK)

    assert 2 <= len(service.connections) <= 3


def test_a_forked_child_uses_no_connection_of_its_parent(service: Scripted) -> None:
    prepare(WORK)
    assert succeeded(fork(lambda: prepare(WORK).vote is Vote.YES))
    assert prepare(WORK).vote is Vote.YES

    assert len(service.connections) == 2


# Certificates


@pytest.fixture(scope="module")
def certificate(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A certificate for 127.0.0.1, with its CA and its key in the same file."""
    both, key = write_certificate(tmp_path_factory.mktemp("certificate"), "127.0.0.1")
    both.write_bytes(key.read_bytes() + both.read_bytes())
    return both


@pytest.fixture
def encrypted(certificate: Path) -> Iterator[str]:
    with scripted() as running:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(certificate)
        running.socket = context.wrap_socket(running.socket, server_side=True)
        yield running.url.replace("http:", "https:")
        http.close_idle()


def test_service_is_called_over_tls_and_the_connection_is_reused(
    encrypted: str, certificate: Path
) -> None:
    with called(encrypted, CA=str(certificate)):
        assert [prepare(WORK).vote for _ in range(3)] == [Vote.YES] * 3


def test_untrusted_certificate_is_rejected(encrypted: str) -> None:
    with called(encrypted), pytest.raises(RetryLater, match="CERTIFICATE_VERIFY_FAILED"):
        prepare(WORK)


def test_certificate_for_another_host_is_rejected(encrypted: str, certificate: Path) -> None:
    elsewhere = encrypted.replace("127.0.0.1", "localhost")
    with called(elsewhere, CA=str(certificate)), pytest.raises(RetryLater, match="localhost"):
        prepare(WORK)


@pytest.mark.django_db(transaction=True)
def test_failure_that_a_service_reports_is_saved_unless_malformed(service: Scripted) -> None:
    reported = {"step": "cancel", "worker": "far:1", "error": "no\0", "traceback": "x" * 20_000}
    for failure in (reported, [], {"error": 1}):
        service.answer = Answer(status=425, body=json.dumps({"failure": failure}).encode())
        with pytest.raises(RetryLater):
            finish(WORK, Outcome.ABORTED)

    (saved,) = failures.recent("transaction", WORK.gid)
    assert (saved.step, saved.worker) == ("far.add cancel", "far:1")
    assert len(saved.texts["traceback"]) == 8_000


@pytest.mark.django_db(transaction=True)
def test_service_gets_resolved_arguments_and_its_own_result(service: Scripted) -> None:
    service.answer = Answer(body=b'{"result": {"id": 7}}')
    with distributed_transaction("export") as tx:
        tx.enlist("far.add", order=tx.enlist("far.add")["id"])

    requests = [json.loads(body) for body in service.bodies]
    assert requests[1]["args"] == {"order": 7}
    assert [request.get("result") for request in requests] == [None, None, {"id": 7}, {"id": 7}]


@pytest.mark.django_db(transaction=True)
def test_service_need_not_send_a_result(service: Scripted) -> None:
    with distributed_transaction("export") as tx:
        step = tx.enlist("far.add")

    assert step.result() is None
