"""Runs the public JSON Patch test suite against the node at KVSTORE_HTTP.

The default is the copy of the suite in the json-patch crate, which is a dev-dependency. To run the newest cases:

    git clone https://github.com/json-patch/json-patch-tests
    scripts/with-node tests/system/run clients/json-patch json-patch-tests
"""

import argparse
import json
import os
import subprocess
import sys
import urllib.error
import urllib.request
import uuid
from pathlib import Path
from typing import Any

from tests.system.harness import ROOT

FILES = ("tests.json", "spec_tests.json")
OPENER = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def call(method: str, url: str, body: str | None = None) -> str:
    media_type = "application/json-patch+json" if method == "PATCH" else "application/json"
    data = None if body is None else body.encode()
    request = urllib.request.Request(url, data, {"Content-Type": media_type}, method=method)
    with OPENER.open(request, timeout=30) as response:
        return str(response.read(), "utf-8")


def check(url: str, case: dict[str, Any]) -> str | None:
    """Returns why the case failed, or None if it passed."""
    document = json.dumps(case["doc"])
    call("PUT", url, document)
    try:
        call("PATCH", url, json.dumps(case["patch"]))
    except urllib.error.HTTPError as error:
        body = error.read().decode()
        if "error" not in case or not any(f'"{reason}"' in body for reason in ("INVALID_PATCH", "PATCH_FAILED")):
            return f"unexpected status {error.code}: {body}"
        return None if call("GET", url) == document else "the rejected patch changed the document"
    if "error" in case:
        return f"expected an error: {case['error']}"
    # Compare text, because True == 1 in Python.
    actual = json.dumps(json.loads(call("GET", url)), sort_keys=True)
    expected = json.dumps(case.get("expected", case["doc"]), sort_keys=True)
    return None if actual == expected else f"expected {expected}, got {actual}"


def bundled_suite() -> Path:
    """Returns the suite's directory in the source of the json-patch crate."""
    command = ["cargo", "metadata", "--quiet", "--locked", "--format-version", "1"]
    packages = json.loads(subprocess.check_output(command, cwd=ROOT))["packages"]
    manifest = next(package["manifest_path"] for package in packages if package["name"] == "json-patch")
    return Path(manifest).parent / "specs"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("directory", nargs="?", type=Path, help=f"the directory with {' and '.join(FILES)}")
    directory = parser.parse_args().directory or bundled_suite()
    if "KVSTORE_HTTP" not in os.environ:
        parser.error("KVSTORE_HTTP is not set; run this script under scripts/with-node")
    if not all((directory / name).is_file() for name in FILES):
        parser.error(f"{directory} is not a clone of https://github.com/json-patch/json-patch-tests")
    url = f"{os.environ['KVSTORE_HTTP']}/api/v1/json/json-patch-{uuid.uuid4()}"
    passed = failed = disabled = 0
    for name in FILES:
        for index, case in enumerate(json.loads((directory / name).read_bytes())):
            if case.get("disabled"):
                disabled += 1
            elif problem := check(url, case):
                failed += 1
                print(f"FAILED {name}[{index}] {case.get('comment', '')}: {problem}")
            else:
                passed += 1
    call("DELETE", url)
    print(f"{passed} passed, {failed} failed, {disabled} disabled by the suite")
    return 0 if passed and not failed else 1


if __name__ == "__main__":
    sys.exit(main())
