"""Makes the concurrent calls that clients/pipelining/caller.py requests, with asyncio or with threads."""

import asyncio
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import grpc

from kvstore import AsyncClient, Client, Entry, KvError, OutcomeUnknown

MODE, VARIANT = sys.argv[1:]
HEADER = ("x-caller", "1")
OUTPUT = threading.Lock()


def with_header(details):
    return details._replace(metadata=[*(details.metadata or ()), HEADER])


class ThreadHeader(grpc.UnaryUnaryClientInterceptor, grpc.StreamStreamClientInterceptor):
    def intercept_unary_unary(self, continuation, details, request):
        return continuation(with_header(details), request)

    intercept_stream_stream = intercept_unary_unary


class LoopHeader(grpc.aio.UnaryUnaryClientInterceptor):
    async def intercept_unary_unary(self, continuation, details, request):
        return await continuation(with_header(details), request)


class LoopStreamHeader(grpc.aio.StreamStreamClientInterceptor):
    intercept_stream_stream = LoopHeader.intercept_unary_unary


def start(client, method, key, value, timeout_ms):
    timeout = int(timeout_ms) / 1000
    return client.put_text(key, value, timeout=timeout) if method == "put" else client.get(key, timeout=timeout)


def report(number, value, result):
    if isinstance(result, BaseException):
        outcome = "unknown" if isinstance(result, (OutcomeUnknown, asyncio.CancelledError)) else "failed"
    elif isinstance(result, Entry):
        outcome = f"ok {result.version} {result.text}"
    else:
        outcome = "missing" if result is None else f"ok {result} {value}"
    with OUTPUT:
        print(number, outcome, flush=True)


def threads():
    def run(number, method, key, value, timeout_ms, _):
        try:
            report(number, value, start(client, method, key, value, timeout_ms))
        except KvError as error:
            report(number, value, error)

    interceptors = [ThreadHeader()] if MODE == "header" else None
    with Client(pipeline=MODE != "off", interceptors=interceptors) as client, ThreadPoolExecutor(400) as pool:
        for line in sys.stdin:
            for call in line.split(";"):
                pool.submit(run, *call.split())


async def tasks():
    async def run(number, method, key, value, timeout_ms, cancel_ms):
        if int(cancel_ms):
            asyncio.get_running_loop().call_later(int(cancel_ms) / 1000, asyncio.current_task().cancel)
        try:
            report(number, value, await start(client, method, key, value, timeout_ms))
        except (KvError, asyncio.CancelledError) as error:
            report(number, value, error)

    running = set()
    interceptors = [LoopHeader(), LoopStreamHeader()] if MODE == "header" else None
    async with AsyncClient(pipeline=MODE != "off", interceptors=interceptors) as client:
        while line := await asyncio.to_thread(sys.stdin.readline):
            for call in line.split(";"):
                task = asyncio.create_task(run(*call.split()))
                running.add(task)
                task.add_done_callback(running.discard)


if VARIANT == "asyncio":
    asyncio.run(tasks())
else:
    threads()
