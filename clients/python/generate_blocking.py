"""Generates the blocking client's modules from their asyncio sources. Run it through `./generate`.

The rules are regular expressions, applied in order, because docstrings must be translated too. Code that differs in
more than syntax and names belongs in the hand-written `_transport` and `_session` modules and their `_aio` versions,
or in `_tasks`.
"""

import re
import subprocess
import sys
from pathlib import Path

PACKAGE = Path(__file__).resolve().parent / "src" / "kvstore"

HANDLER_RULES = {r"\bAwaitable\[object\]": "object"}
LOOP_RULES = HANDLER_RULES | {r"\bLoop(?=[A-Z])": "Thread"}

#: The rules of each module, which run before the common rules. Each rule must match.
MODULE_RULES = {
    "_client.py": {
        r"The client for asyncio": "The blocking client",
        r"The asyncio version of `Client`, for use on one event loop at a time": (
            "A thread-safe kvstore client that connects on first use"
        ),
        r"`grpc\.aio`": "`grpc`",
        # Only the asyncio client is bound to an event loop.
        r".*(LoopBinding|self\._binding).*\n": "",
        r"\bLoop(?=[A-Z])": "Thread",
        r"\bLOOP_": "THREAD_",
        r"\bKvServiceAsyncStub\b": "KvServiceStub",
        r"\bAwaitable\[T\]": "T",
        # The constructor of the blocking cache loads it.
        r"\._load\(\)": "",
    },
    "_consumer_loop.py": LOOP_RULES,
    "_feed_methods.py": HANDLER_RULES,
    "_history_methods.py": {},
    "_lock.py": {
        r"for asyncio": "for the blocking client",
        r"\bwatch_in_task\b": "watch_in_thread",
        r"\bAwaitable\[T\]": "T",
    },
    "_query_methods.py": {},
    "_queue_methods.py": HANDLER_RULES,
    "_session_operations.py": {
        r"(?=from collections\.abc )": "from concurrent.futures import Future\n",
        r"\) -> ([^:]+):": r") -> Future[\1]:",
        r"\bReturns ": "Returns a future of ",
        r", or `None`": ", or of `None`",
    },
    "_worker_loop.py": LOOP_RULES,
}

COMMON_RULES = {
    r"use `async with`": "use it as a context manager",
    r"\b(async|await) ": "",
    r"\bAsync(?=[A-Z])": "",
    r"\b_aio_": "_",
    r"\b__a(enter|exit)__": r"__\1__",
    r"\baclosing\b": "closing",
    r"\bimport asyncio\b": "import time",
    r"\basyncio\.sleep\b": "time.sleep",
    r" +# noqa: ASYNC\d+": "",
}


def generate(name: str) -> None:
    """Writes one blocking module."""
    source = f"_aio{name}"
    text = (PACKAGE / source).read_text(encoding="utf-8")

    for pattern, replacement in MODULE_RULES[name].items():
        text, matches = re.subn(pattern, replacement, text)
        if not matches:
            sys.exit(f"{source}: nothing matches {pattern}; update MODULE_RULES in {__file__}")
    for pattern, replacement in COMMON_RULES.items():
        text = re.sub(pattern, replacement, text)

    target = PACKAGE / name
    target.write_text(f"# Generated from {source} by clients/python/generate. Do not edit.\n{text}", encoding="utf-8")

    # The check fixes the imports, and rejects any use of asyncio that no rule translated as an undefined name.
    for command in (["check", "--fix", "--select=I,F"], ["format"]):
        subprocess.run([sys.executable, "-m", "ruff", *command, "--quiet", target], check=True)


if __name__ == "__main__":
    for module in MODULE_RULES:
        generate(module)
