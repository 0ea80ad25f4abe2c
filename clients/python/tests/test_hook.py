"""The call hook, including the README's example with OpenTelemetry's SDK."""

import asyncio
import re
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, nullcontext, suppress
from pathlib import Path
from typing import Any

import grpc
import pytest
from fake import Fake, answer, refuse
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

from kvstore import AsyncClient, Client, VersionMismatch
from kvstore.v1 import kv_pb2

CALLS = 50
TRACE = {"traceparent": f"00-{'1' * 32}-{'2' * 16}-01", "tracestate": "a=b"}
Open = Callable[..., Any]


class Recorder(Fake):
    """Records the trace context of each call on a stream."""

    def __init__(self) -> None:
        super().__init__()
        self.parents: dict[str, str] = {}

    def Multiplex(self, messages: Any, context: Any) -> Iterator[Any]:  # noqa: N802
        context.send_initial_metadata([("kvstore-sequences", "1")])
        for index, call in enumerate(call for message in messages for call in message.calls):
            self.parents[kv_pb2.PutRequest.FromString(call.request).key] = call.traceparent
            yield kv_pb2.PipelineResponse(results=[kv_pb2.PipelinedResult(index=index, response=b"")])


@pytest.mark.parametrize("in_session", [False, True], ids=["calls", "session"])
@pytest.mark.parametrize("kind", [Client, AsyncClient])
def test_readme_hook_gives_each_concurrent_call_its_span(
    kind: Any, in_session: bool, request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch, caplog: Any
) -> None:
    monkeypatch.setattr("kvstore._multiplex.HEADERS_SECONDS", 30)
    exporter, provider = InMemorySpanExporter(), TracerProvider()
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    monkeypatch.setattr("opentelemetry.trace.get_tracer", provider.get_tracer)
    example: dict[str, Any] = {}
    readme = (Path(__file__).parents[1] / "README.md").read_text()
    exec(next(code for code in re.findall(r"```python\n(.*?)```", readme, re.S) if "opentelemetry" in code), example)

    node = Recorder()
    request.addfinalizer(node.stop)
    client = kind(node.endpoint, route=False, call_hook=example["traced"])
    keys = [str(number) for number in range(CALLS)]

    def put(target: Any, key: str) -> None:
        with example["tracer"].start_as_current_span(key):
            target.put(key, 1)

    async def put_in_task(target: Any, key: str) -> None:
        with example["tracer"].start_as_current_span(key):
            await target.put(key, 1)

    async def with_tasks() -> None:
        async with client, client.session() if in_session else nullcontext(client) as target:
            await asyncio.gather(*(put_in_task(target, key) for key in keys))

    if kind is AsyncClient:
        asyncio.run(with_tasks())
    else:
        with (
            client,
            client.session() if in_session else nullcontext(client) as target,
            ThreadPoolExecutor(CALLS) as pool,
        ):
            list(pool.map(lambda key: put(target, key), keys))

    finished = exporter.get_finished_spans()
    names = {span.context.span_id: span.name for span in finished}
    spans = [span for span in finished if span.name == "kvstore/Put"]
    assert len(spans) == CALLS
    expected = {names[it.parent.span_id]: f"00-{it.context.trace_id:032x}-{it.context.span_id:016x}" for it in spans}
    assert {key: parent.rpartition("-")[0] for key, parent in node.parents.items()} == expected
    assert not [record for record in caplog.records if record.name.startswith("opentelemetry")]


def test_hook_surrounds_all_attempts_and_cannot_suppress_the_error(
    open_client: Open, serve: Callable[..., Fake]
) -> None:
    events: list[object] = []

    @contextmanager
    def hook(method: str) -> Iterator[dict[str, str]]:
        events.append(method)
        try:
            yield TRACE | {"baggage": "not sent"}
        except Exception as error:
            events.append(type(error))

    def unavailable(request: Any, context: Any) -> None:
        headers = context.invocation_metadata()
        events.append(sorted((name, value) for name, value in headers if name in (*TRACE, "baggage")))
        refuse("UNAVAILABLE")(request, context)

    node = serve(unavailable, refuse("ABORTED", "VERSION_MISMATCH"))
    with pytest.raises(VersionMismatch):
        open_client(node, call_hook=hook, headers={"traceparent": "default"}).put("a", 1)
    assert events == ["Put", sorted(TRACE.items()), VersionMismatch]


@pytest.mark.parametrize("value", ["text", {"traceparent": 1}, {"traceparent": "two\nlines"}])
def test_invalid_trace_context_fails_before_sending(
    open_client: Open, serve: Callable[..., Fake], value: object
) -> None:
    node = serve(answer(kv_pb2.PutResponse()))
    with pytest.raises((TypeError, ValueError), match=r"call_hook|traceparent"):
        open_client(node, call_hook=lambda _: nullcontext(value)).put("a", 1)
    assert not node.requests


def test_hook_of_a_blocking_session_sees_the_error(endpoints: str, key: str) -> None:
    errors: list[type] = []

    @contextmanager
    def hook(_: str) -> Iterator[None]:
        with suppress(VersionMismatch):
            yield
            return
        errors.append(VersionMismatch)

    with Client(endpoints, call_hook=hook) as client, client.session() as session:
        assert isinstance(session.put(key, 1, if_version=7).exception(), VersionMismatch)
    assert errors == [VersionMismatch]


def test_calls_are_unary_if_an_interceptor_hides_the_stream(endpoints: str, key: str) -> None:
    class Generating(grpc.StreamStreamClientInterceptor):
        """Returns a plain generator, like OpenTelemetry's gRPC instrumentation."""

        def intercept_stream_stream(self, continuation: Any, details: Any, requests: Any) -> Any:
            yield from continuation(details, requests)

    with Client(endpoints, interceptors=[Generating()]) as client:
        assert client.put(key, 1) == client.get(key).version
