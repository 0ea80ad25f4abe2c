"""Pipelining against real nodes: linearizability during faults and late duplicates, and the conformance suite."""

import itertools
import os
import random
import signal
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import replace

import pytest
from tests.system.harness import cluster, run, serve_command, wait_ready, wait_until

from caller import CLIENTS, LANGUAGE, LONG_TIMEOUT_MS, Call, caller, environment
from duplicates import RecordingProxy, Replayer
from linearizability import violation

KVSTORE = os.environ["KVSTORE"]
#: The number of calls that must complete before, during and after each fault.
CALLS_PER_PHASE = 1_000
BURSTS_IN_FLIGHT = 4
DUPLICATES_PER_PHASE = 20
SHARDS = 4


def port(node, variant):
    return node.http_port if variant == "grpc-web" else node.peer_port


def endpoints(nodes, variant):
    return ",".join(f"http://{it.host}:{port(it, variant)}" for it in nodes)


def leader(nodes):
    """Waits until one of `nodes` leads the first shard."""

    def find():
        ring = nodes[0].query("/api/v1/ring")
        index = ring["placements"][0].get("leader") if ring else None
        return [node for node in nodes if index is not None and node.name == ring["nodes"][index]["id"]]

    return wait_until("the shard has a leader", find)[0]


def random_call(generator, values, can_cancel):
    call = Call(generator.choice(("get", "put")), f"k{generator.randrange(6)}", str(next(values)))
    chance = generator.random()
    if chance < 0.05:
        return replace(call, timeout_ms=generator.randint(1, 20))
    return replace(call, cancel_ms=generator.randint(1, 10)) if chance < 0.1 and can_cancel else call


@pytest.mark.parametrize("mode", ["on", "off"])
@pytest.mark.parametrize("variant", LANGUAGE.variants)
def test_calls_are_linearizable_during_faults_and_late_duplicates(variant, mode):
    seed = int(os.environ.get("PIPELINING_SEED", random.randrange(1 << 32)))
    print(f"PIPELINING_SEED={seed}")
    history, values, stopped = [], itertools.count(1), threading.Event()
    pipelined = []

    def load(client, generator):
        while not stopped.is_set():
            calls = [random_call(generator, values, variant != "threads") for _ in range(generator.randint(1, 24))]
            client.run(calls)
            history.extend(calls)

    def progress():
        goal = len(history) + CALLS_PER_PHASE
        wait_until("calls complete", lambda: len(history) >= goal or any(it.done() for it in loads), interval=0.02)

    def kill(victim, survivors, duplicates):
        pipelined.append(victim.metric("kvstore_pipelined_calls_total"))
        assert victim.stop(signal.SIGKILL) == -signal.SIGKILL
        replayer.replay(duplicates, survivors[0])
        progress()
        victim.start(serve_command(KVSTORE, victim, nodes), stack)
        wait_ready(nodes)

    def freeze(victim, survivors, duplicates):
        with victim.frozen():
            replayer.replay(duplicates, survivors[0])
            leader(survivors)
            # A gRPC-Web client does not hedge, so its calls wait for the frozen node.
            if variant != "grpc-web":
                progress()

    def reshard(_victim, survivors, duplicates):
        before = len(history)
        command = (KVSTORE, "cluster", "split", f"--shards={SHARDS}", "--yes", f"--endpoint={survivors[0].grpc_url}")
        split = pool.submit(run, *command)
        wait_until("the split ends", lambda: replayer.replay(duplicates, survivors[0]) or split.done())
        split.result()
        wait_until("the ring changes", lambda: len(nodes[0].query("/api/v1/ring").get("placements", ())) == SHARDS)
        assert len(history) > before

    with cluster(KVSTORE, 3) as nodes, ExitStack() as stack:
        proxy = RecordingProxy([port(node, variant) for node in nodes])
        replayer = Replayer(proxy, random.Random(seed))
        stack.enter_context(proxy.serving())
        client = stack.enter_context(caller(proxy.endpoints, mode, variant))
        pool = stack.enter_context(ThreadPoolExecutor(BURSTS_IN_FLIGHT + 1))
        stack.callback(stopped.set)
        loads = [pool.submit(load, client, random.Random(seed + it)) for it in range(BURSTS_IN_FLIGHT)]

        progress()
        for fault in (kill, freeze, kill, reshard, kill):
            victim = leader(nodes)
            # These puts precede the fault, so their results must outlast it.
            duplicates = replayer.choose(history, DUPLICATES_PER_PHASE)
            fault(victim, [node for node in nodes if node is not victim], duplicates)
            replayer.replay(duplicates, victim)
            progress()

        stopped.set()
        for each in loads:
            each.result()
        replayer.replay(replayer.choose(history, DUPLICATES_PER_PHASE), nodes[0])
        final_reads = [Call("get", key) for key in {call.key for call in history}]
        client.run(final_reads)
        history.extend(final_reads)

        pipelined += [node.metric("kvstore_pipelined_calls_total") for node in nodes]
        assert sum(node.metric("kvstore_dedup_hits_total") for node in nodes) > 0

    assert violation(history) is None
    assert any(pipelined) == (mode == "on")
    patient = [call for call in history if call.timeout_ms == LONG_TIMEOUT_MS and not call.cancel_ms]
    assert [call for call in patient if call.outcome not in ("ok", "missing")] == []
    assert any(call.outcome == "unknown" for call in history), "no write timed out or was cancelled"

    written = [call for call in history if call.method == "put" and call.outcome == "ok"]
    assert sum(call.value in proxy.puts for call in written) > len(written) / 2, "most puts bypassed the proxy"
    # Only a stream offers sequenced ids.
    has_sequences = mode == "on" and variant != "grpc-web"
    assert set(replayer.outcomes) == ({"original", "superseded"} if has_sequences else {"original"})


def test_concurrent_reads_go_to_one_replica_together():
    variant = LANGUAGE.variants[0]
    with cluster(KVSTORE, 3) as nodes, caller(endpoints(nodes, variant), "on", variant) as client:

        def pipelined():
            return [node.metric("kvstore_pipelined_calls_total") for node in nodes]

        def burst():
            before = pipelined()
            client.run([Call("get", "k", "0") for _ in range(24)])
            return [after - earlier for earlier, after in zip(before, pipelined(), strict=True)]

        assert client.run([Call("put", "k")]) == ["ok"]
        wait_until("every replica has served shared messages", lambda: burst() and all(pipelined()), interval=0.01)
        # With a random replica for each call, one burst in 80 million would pass.
        wait_until("one replica serves almost a whole burst", lambda: max(burst()) >= 22, interval=0.01)


@pytest.mark.parametrize("mode", ["on", "off"])
def test_conformance_suite_passes_beside_concurrent_calls(mode):
    with cluster(KVSTORE) as nodes:
        addresses = {"KVSTORE_ENDPOINTS": endpoints(nodes, "grpc"), "KVSTORE_HTTP": endpoints(nodes, "grpc-web")}
        variables = environment(CONFORMANCE_PIPELINING=mode, **addresses)
        subprocess.run(LANGUAGE.suite, cwd=CLIENTS / LANGUAGE.directory, env=variables, check=True)
        assert (nodes[0].metric("kvstore_pipelined_calls_total") > 0) == (mode == "on")


def test_checker_finds_each_kind_of_violation():
    def call(method, value, started, outcome, version=0):
        return Call(method, "k", value, started=started, ended=started + 1, outcome=outcome, version=version)

    first, second = call("put", "1", 0, "ok", 1), call("put", "2", 2, "ok", 2)
    unknown = call("put", "3", 4, "unknown")
    assert violation([first, second, unknown, call("get", "2", 6, "ok", 2), call("get", "3", 8, "ok", 3)]) is None

    for history in (
        [first, second, call("get", "1", 4, "ok", 1)],
        [first, call("get", "0", 2, "missing")],
        [first, call("get", "1", 2, "ok", 5)],
        [first, call("put", "2", 0, "ok", 1)],
        [replace(unknown, outcome="failed"), call("get", "3", 6, "ok", 3)],
        [unknown, call("get", "3", 0, "ok", 3)],
        [second, unknown, call("get", "3", 2.5, "ok", 1)],
    ):
        assert violation(history) is not None, history
