"""The conformance steps for queues and feeds."""

import asyncio
import threading
from dataclasses import asdict
from typing import Any

from client_steps import settled

import kvstore
from kvstore import AsyncClient, FeedBatch, FeedChange, Job, PermanentFailure

QUEUE_STEPS = {"enqueue", "claim_jobs", "renew_claims", "fail_job", "retry_dead_jobs", "list_queues", "work"}
FEED_STEPS = {"create_feed", "delete_feed", "list_feeds", "read_feed", "acknowledge_feed", "consume"}
STEPS = QUEUE_STEPS | FEED_STEPS
#: Stops a loop that does not receive what its step expects, so that the case fails instead of hanging.
LOOP_SECONDS = 30


async def perform(client: Any, op: str, arguments: dict[str, Any]) -> dict[str, Any]:
    match op:
        case "enqueue":
            return {"id": await settled(client.enqueue_text(text=arguments.pop("value"), **arguments))}
        case "claim_jobs":
            return jobs_result(await settled(client.claim_jobs(**arguments)))
        case "renew_claims":
            return {"lost": await settled(client.renew_claims(**arguments))}
        case "fail_job":
            return {"dead": await settled(client.fail_job(**arguments))}
        case "retry_dead_jobs":
            return {"retried": await settled(client.retry_dead_jobs(**arguments))}
        case "list_queues":
            queues = client.list_queues(**arguments)
            (queue,) = [each async for each in queues] if isinstance(client, AsyncClient) else queues
            return asdict(queue)
        case "work":
            return await work(client, **arguments)
        case "create_feed":
            return {"created": await settled(client.create_feed(**arguments))}
        case "delete_feed":
            return {"deleted": await settled(client.delete_feed(**arguments))}
        case "list_feeds":
            feed = next((each for each in await settled(client.list_feeds()) if each.name == arguments["name"]), None)
            return {"missing": True} if feed is None else asdict(feed) | {"keep": int(feed.keep.total_seconds())}
        case "read_feed":
            batch = await settled(client.read_feed(**arguments))
            return asdict(batch) | changes_result(list(batch.changes))
        case "acknowledge_feed":
            await settled(client.acknowledge_feed(**arguments))
            return {}
    return await consume(client, **arguments)


async def run_loop(method: Any, name: str, handler: Any, stop: threading.Event) -> None:
    async def handler_async(argument: Any) -> None:
        await settled(handler(argument))

    timer = asyncio.get_running_loop().call_later(LOOP_SECONDS, stop.set)
    try:
        if isinstance(method.__self__, AsyncClient):
            await method(name, handler_async, stop=stop)
        else:
            await asyncio.to_thread(method, name, handler, stop=stop)
    finally:
        timer.cancel()


async def work(
    client: Any, queue: str, calls: int, failures: int, permanent: bool = False, counter: str | None = None
) -> dict[str, Any]:
    jobs: list[Job] = []
    stop = threading.Event()

    def handle(job: Job) -> Any:
        jobs.append(job)
        if len(jobs) == calls:
            stop.set()
        if job.deliveries <= failures:
            raise (PermanentFailure if permanent else RuntimeError)("failed")
        return counter and client.txn(do=[kvstore.add(counter), kvstore.finish(job)])

    await run_loop(client.work, queue, handle, stop)
    return jobs_result(jobs)


async def consume(client: Any, name: str, changes: int) -> dict[str, Any]:
    batches: list[FeedBatch] = []
    received: list[FeedChange] = []
    stop = threading.Event()

    def handle(batch: FeedBatch) -> None:
        batches.append(batch)
        received.extend(batch.changes)
        if len(received) >= changes and not batch.partial:
            stop.set()

    await run_loop(client.consume, name, handle, stop)
    return changes_result(received) | {"resets": sum(batch.reset for batch in batches)}


def jobs_result(jobs: list[Job]) -> dict[str, Any]:
    items = [asdict(job) | {"value": job.text, "time_ms": round(job.time.timestamp() * 1000)} for job in jobs]
    return {"items": items, "count": len(items)}


def changes_result(changes: list[FeedChange]) -> dict[str, Any]:
    items = [
        asdict(change)
        | {
            "value": change.entry and change.entry.text,
            "time_ms": round(change.time.timestamp() * 1000) if change.time else 0,
        }
        for change in sorted(changes, key=lambda change: change.key)
    ]
    return {"items": items, "count": len(items)}
