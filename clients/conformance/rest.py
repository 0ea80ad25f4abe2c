#!/usr/bin/env python3
"""Runs the conformance cases beside this file against plain REST: `KVSTORE_HTTP=http://host:port rest.py [PART OF A NAME]`.

With https:// it shows the token of KVSTORE_SECURITY_DIR. Standard library only. Every case runs twice: with single keys at /api/v1/kv/{key}, where fields that are not set are sent as null, and with
documents at /api/v1/json/{key}, where a required version is sent as If-Match or If-None-Match.
Prints each failing case with what was expected and what came, then `N passed, N failed`; exit code 1 when any failed.
"""

import base64
import http.client
import json
import os
import re
import secrets
import ssl
import sys
import time
from pathlib import Path
from typing import Any
from urllib.parse import quote, urlencode, urlsplit

FIXED_WORDS = {"range", "batch", "batch-get", "stats", "scan"}
CODES = {
    3: "INVALID_ARGUMENT", 4: "DEADLINE_EXCEEDED", 5: "NOT_FOUND", 8: "RESOURCE_EXHAUSTED", 9: "FAILED_PRECONDITION",
    10: "ABORTED", 12: "UNIMPLEMENTED", 13: "INTERNAL", 14: "UNAVAILABLE", 15: "DATA_LOSS",
}
HTTP_STATUS = {
    "INVALID_ARGUMENT": 400, "NOT_FOUND": 404, "ABORTED": 409, "RESOURCE_EXHAUSTED": 429, "UNAVAILABLE": 503,
    "DEADLINE_EXCEEDED": 504, "DATA_LOSS": 500, "INTERNAL": 500, "FAILED_PRECONDITION": 400,
}


class Refused(Exception):
    """An answer that is an error; it must be one in form as well."""

    def __init__(self, status: int, body: bytes, conditional: bool):
        error = json.loads(body)
        info = next(d for d in error["details"] if d["@type"] == "type.googleapis.com/google.rpc.ErrorInfo")
        self.code, self.reason = CODES[error["code"]], info["reason"]
        self.metadata = info.get("metadata", {})
        super().__init__(f"{self.code} {self.reason}: {error['message']}")
        expected = 412 if conditional and self.reason == "VERSION_MISMATCH" else HTTP_STATUS[self.code]
        if status != expected or info["domain"] != "kvstore":
            raise AssertionError(f"HTTP status {status} and domain {info['domain']!r} do not belong to {self}")


class Rest:
    """The operations of the suite as REST requests. Results are dicts with the suite's names."""

    def __init__(self, url: str, documents: bool):
        parts = urlsplit(url)
        self.credential = {}
        if parts.scheme == "https":
            security = Path(os.environ["KVSTORE_SECURITY_DIR"])
            tls = ssl.create_default_context(cafile=security / "ca.crt")
            self.http = http.client.HTTPSConnection(parts.hostname, parts.port or 443, timeout=30, context=tls)
            name, _, value = (security / "header").read_text("ascii").strip().partition(": ")
            self.credential = {name: value}
        else:
            self.http = http.client.HTTPConnection(parts.hostname, parts.port or 80, timeout=30)
        self.documents = documents

    def call(self, method: str, path: str, query: dict | None = None, body: str | None = None, if_version: int | None = None,
             media_type: str = "application/json"):
        """The answer's body and headers. `if_version` is sent as a condition of HTTP."""
        query = {name: str(value).lower() if isinstance(value, bool) else value for name, value in (query or {}).items() if value is not None}
        # `quote` and not `quote_plus`: the server takes both, and a plus must not hide a space that was lost.
        target = path + ("?" + urlencode(query, doseq=True, quote_via=quote) if query else "")
        condition = {"If-None-Match": "*"} if if_version == 0 else {"If-Match": f'"{if_version}"'}
        headers = self.credential | {"Content-Type": media_type} | ({} if if_version is None else condition)
        self.http.request(method, target, None if body is None else body.encode(), headers)
        response = self.http.getresponse()
        content = response.read()
        if response.status != 200:
            # A request may be refused before its body is read; the server closes such a connection.
            self.http.close()
            raise Refused(response.status, content, if_version is not None)
        return content, response.headers

    def json(self, *request) -> dict:
        return json.loads(self.call(*request)[0])

    def path(self, key: str) -> str:
        root = "keys" if key in FIXED_WORDS else "kv"
        return f"/api/v1/{root}/{quote(key, safe='/')}"

    def document(self, key: str) -> str:
        return f"/api/v1/json/{quote(key, safe='')}"

    def put(self, key, value=None, raw_base64=None, ttl=None, if_version=None, request_id=None, keep_ttl=None, lease=None, if_exists=None):
        options = {"ttl": ttl, "keepTtl": keep_ttl, "lease": lease, "ifExists": if_exists, "requestId": request_id}
        if self.documents and raw_base64 is None:
            return integers(self.json("PUT", self.document(key), options, value, if_version))
        body = {"value": value, "raw": raw_base64, "ifVersion": if_version, **options}
        return integers(self.json("PUT", self.path(key), None, json.dumps(body)))

    def get(self, key, pointer=None):
        try:
            found = item(self.json("GET", self.path(key), {"pointer": pointer}))
        except Refused as refused:
            if refused.reason != "KEY_NOT_FOUND":
                raise
            return {"missing": True}
        if self.documents and "value" in found:
            text, headers = self.call("GET", self.document(key), {"pointer": pointer})
            found |= {"value": text.decode(), "version": int(headers["etag"].strip('"'))}
        return found

    def post(self, name: str, body: dict[str, Any]) -> Any:
        return self.json("POST", f"/api/v1/{name}", None, json.dumps(body))

    def touch(self, **request: Any) -> dict[str, Any]:
        return integers(self.post("touch", request))

    def patch(self, key: str, merge: str | None = None, json_patch: str | None = None, if_version: int | None = None,
              **options: Any) -> dict[str, Any]:
        if self.documents and (merge is None) != (json_patch is None):
            text, kind = (json_patch, "json") if merge is None else (merge, "merge")
            return integers(self.json("PATCH", self.document(key), options, text, if_version, f"application/{kind}-patch+json"))
        return integers(self.post("patch", {"key": key, "merge": merge, "jsonPatch": json_patch, "ifVersion": if_version, **options}))

    def delete(self, key, if_version=None, request_id=None):
        if self.documents:
            return self.json("DELETE", self.document(key), {"requestId": request_id}, None, if_version)
        return self.json("DELETE", self.path(key), {"ifVersion": if_version, "requestId": request_id})

    def delete_range(self, start=None, end=None, prefix=None, all=None):
        body = {"startKey": start, "endKey": end, "prefix": prefix, "all": all}
        return {"deleted": int(self.json("POST", "/api/v1/delete-range", None, json.dumps(body))["deleted"])}

    def batch_put(self, entries, ttl=None, request_id=None, per_shard=None):
        query = {"ttl": ttl, "requestId": request_id, "perShard": per_shard}
        return self.json("POST", "/api/v1/kv/batch", query, json.dumps(entries))

    def batch_get(self, keys, consistency=None):
        body = {"keys": keys, "consistency": consistency and f"CONSISTENCY_{consistency.upper()}"}
        return listed(self.json("POST", "/api/v1/kv/batch-get", None, json.dumps(body))["items"])

    def txn(self, when=(), do=(), otherwise=(), request_id=None):
        body = {
            "conditions": [renamed(condition) for condition in when],
            "operations": [{each["op"]: renamed(each)} for each in do],
            "otherwise": [{each["op"]: renamed(each)} for each in otherwise],
            "requestId": request_id,
        }
        answer = self.json("POST", "/api/v1/txn", None, json.dumps(body))
        results = [operation_result(*each.popitem()) for each in answer["results"]]
        return {"succeeded": answer["succeeded"], "failed_conditions": answer["failedConditions"], "results": results}

    def read(self, name: str, request: dict[str, Any]) -> Any:
        """Sends a range, scan, count, query or aggregate: as a POST if the request has lists, and otherwise as a GET."""
        if request.keys() & {"filter", "membership", "fields"}:
            level = request["consistency"]
            return self.post(name, request | {"consistency": level and f"CONSISTENCY_{level}"})
        return self.json("GET", f"/api/v1/{name}" if name in ("count", "query") else f"/api/v1/kv/{name}", request)

    def pages(self, path: str, query: dict[str, Any]) -> list[dict[str, Any]]:
        pages = [self.json("GET", path, query)]
        while token := pages[-1]["nextPageToken"]:
            pages.append(self.json("GET", path, query | {"pageToken": token}))
        return pages

    def range(self, limit=None, page_size=None, method="range", **query):
        items, prefixes, token = [], [], None
        while limit is None or len(items) + len(prefixes) < max(limit, 1):
            left = None if limit is None else limit - len(items) - len(prefixes)
            sizes = [size for size in (left, page_size) if size is not None]
            page = self.read(method, {**bounds(**query), "limit": min(sizes, default=None), "pageToken": token})
            items += page["items"]
            prefixes += page.get("prefixes", [])
            token = page["nextPageToken"]
            if not token:
                break
        return listed(items) | {"prefixes": prefixes}

    def scan(self, limit=None, **query):
        return listed(self.read("scan", {**bounds(**query), "limit": limit}))

    def count(self, method: str = "count", **query: Any) -> dict[str, Any]:
        total, token = 0, None
        while token != "":
            page = self.read(method, {**bounds(**query), "pageToken": token})
            total, token = total + int(page["count"]), page["nextPageToken"]
        return {"count": total}

    def query(self, **query: Any) -> Any:
        return self.range(method="query", **split_tests(**query))

    def query_count(self, **query: Any) -> dict[str, Any]:
        return self.count(method="query", countOnly=True, **split_tests(**query))

    def aggregate(self, **query: Any) -> dict[str, Any]:
        request = bounds(**split_tests(**query))
        del request["keysOnly"]

        while (page := self.read("aggregate", request))["nextPageToken"]:
            request["pageToken"] = page["nextPageToken"]
        return {"groups": [group_result(group) for group in page["groups"]]}

    def explain(self, **query: Any) -> dict[str, Any]:
        plan = snake_case(self.read("query", bounds(explain=True, **split_tests(**query)))["plan"])
        return plan | {name: int(plan[name]) for name in ("rows_examined", "entries_examined", "rows_skipped")}

    def create_index(self, **request: Any) -> dict[str, Any]:
        self.post("indexes", request)
        deadline = time.monotonic() + 60
        while not (index := self.list_indexes(request["name"]))["ready"]:
            assert time.monotonic() < deadline, f"the build does not finish: {index}"
            time.sleep(0.02)
        return index

    def list_indexes(self, name: str) -> dict[str, Any]:
        for index in self.json("GET", "/api/v1/indexes")["indexes"]:
            if index["name"] == name:
                numbers = index.keys() & {"documentsBackfilled", "sizeBytes", "reads", "lastReadMs"}
                return snake_case(index | {field: int(index[field]) for field in numbers})
        return {"missing": True}

    def drop_index(self, name: str) -> Any:
        return self.json("DELETE", f"/api/v1/indexes/{name}")

    def grant_lease(self, **request: Any) -> dict[str, Any]:
        return integers(self.post("leases", request))

    def renew_leases(self, ids: list[int]) -> dict[str, Any]:
        return {"ended": [int(each) for each in self.post("renew-leases", {"ids": ids})["ended"]]}

    def revoke_lease(self, id: int) -> dict[str, Any]:
        return self.json("DELETE", f"/api/v1/leases/{id}")

    def get_lease(self, id: int, keys: bool | None = None) -> dict[str, Any]:
        try:
            return snake_case(self.json("GET", f"/api/v1/leases/{id}", {"keys": keys}))
        except Refused as refused:
            if refused.reason != "LEASE_NOT_FOUND":
                raise
            return {"missing": True}

    def list_leases(self, id: int, page_size: int | None = None) -> dict[str, Any]:
        leases, token = {}, None
        while token != "":
            page = self.json("GET", "/api/v1/leases", {"limit": page_size, "pageToken": token})
            leases.update({int(lease["id"]): snake_case(integers(lease)) for lease in page["leases"]})
            token = page["nextPageToken"]
        return leases.get(id, {"missing": True})

    def enable_history(self, keep: int | None = None, grace: int | None = None, **request: Any) -> dict[str, Any]:
        name = self.post("history/enable", request | {"keepSeconds": keep, "graceSeconds": grace})["policy"]["prefix"]
        deadline = time.monotonic() + 60
        while not (policy := self.list_policies(name))["ready"]:
            assert time.monotonic() < deadline, f"the backfill does not finish: {policy}"
            time.sleep(0.02)
        return policy

    def disable_history(self, **request: Any) -> Any:
        return self.post("history/disable", request)

    def list_policies(self, prefix: str) -> dict[str, Any]:
        for policy in self.json("GET", "/api/v1/history/policies")["policies"]:
            if policy["prefix"] == prefix:
                return integers(snake_case(policy)) | {"keep": policy["keepSeconds"], "pattern": policy["pattern"] or None}
        return {"missing": True}

    def versions(self, path: str, query: dict[str, Any]) -> list[dict[str, Any]]:
        return [key_version(each) for page in self.pages(path, query) for each in page["versions"]]

    def list_versions(self, page_size: int | None = None, **query: Any) -> dict[str, Any]:
        return listed(self.versions("/api/v1/history", query | {"limit": page_size}))

    def get_version(self, **query: Any) -> dict[str, Any]:
        try:
            return key_version(self.json("GET", "/api/v1/history/version", query)["version"])
        except Refused as refused:
            if refused.reason != "KEY_NOT_FOUND":
                raise
            return {"missing": True}

    def get_at(self, **query: Any) -> dict[str, Any]:
        return next(iter(self.range_at(**query)["items"]), {"missing": True})

    def range_at(self, start: str | None = None, end: str | None = None, keys_only: bool | None = None, page_size: int | None = None,
                 **query: Any) -> dict[str, Any]:
        query |= {"startKey": start, "endKey": end, "omitValues": keys_only, "limit": page_size}
        versions = self.versions("/api/v1/history/at", query)
        return listed([each | {"ttl": each.get("touched_ttl", each.get("ttl")) or None} for each in versions])

    def rollback(self, **step: Any) -> dict[str, Any]:
        return {"version": int(self.post("history/rollback", {"steps": [step]})["versions"][0])}

    def rollback_prefix(self, dry_run: bool = False, skip_unreachable: bool = False, **query: Any) -> dict[str, Any]:
        pages = self.pages("/api/v1/history/rollback-plan", query)
        plan = {
            "steps": [integers(snake_case(step)) | {"ttl": step.get("ttl") or None} for page in pages for step in page["steps"]],
            "unreachable_keys": [key for page in pages for key in page["unreachableKeys"]],
            "approximate": any(page["approximate"] for page in pages),
        }
        if dry_run:
            return plan

        assert skip_unreachable or not plan["unreachable_keys"], f"the plan has unreachable keys: {plan}"
        applied = [self.post("history/rollback", {"steps": page["steps"]}) for page in pages if page["steps"]]
        return plan | {"restored": sum(len(each["versions"]) for each in applied)}

    def purge_history(self, **request: Any) -> dict[str, Any]:
        purged, token = 0, None
        while token != "":
            page = self.post("history/purge", request | {"pageToken": token})
            purged, token = purged + page["purged"], page["nextPageToken"]
        return {"purged": purged}

    def enqueue(self, request_id: str | None = None, **operation: Any) -> dict[str, Any]:
        return self.txn(do=[{"op": "enqueue", **operation}], request_id=request_id)["results"][0]

    def claim_jobs(self, **request: Any) -> dict[str, Any]:
        jobs = [snake_case(job) | {"time_ms": int(job["timeMs"])} for job in self.post("queues/claim", request)["jobs"]]
        return {"items": jobs, "count": len(jobs)}

    def renew_claims(self, **request: Any) -> Any:
        return self.post("queues/renew", request)

    def fail_job(self, message: str, **request: Any) -> Any:
        return self.post("queues/fail", request | {"error": message})

    def retry_dead_jobs(self, **request: Any) -> dict[str, Any]:
        retried, token = 0, None
        while token != "":
            page = self.post("queues/retry", request | {"pageToken": token})
            retried, token = retried + page["retried"], page["nextPageToken"]
        return {"retried": retried}

    def list_queues(self, queue: str) -> dict[str, Any]:
        (found,) = [each for page in self.pages("/api/v1/queues", {"queue": queue}) for each in page["queues"]]
        return snake_case(found)

    def create_feed(self, **request: Any) -> Any:
        return self.post("feeds/create", request)

    def delete_feed(self, name: str) -> Any:
        return self.post("feeds/delete", {"name": name})

    def list_feeds(self, name: str) -> dict[str, Any]:
        for feed in self.json("GET", "/api/v1/feeds")["feeds"]:
            if feed["name"] == name:
                return integers(snake_case(feed | {field: int(feed[field]) for field in ("maxBytes", "lagBytes")}))
        return {"missing": True}

    def read_feed(self, **request: Any) -> dict[str, Any]:
        batch = self.post("feeds/read", request)
        return batch | listed(sorted(map(feed_change, batch["changes"]), key=lambda change: change["key"]))

    def acknowledge_feed(self, **request: Any) -> Any:
        return self.post("feeds/acknowledge", request)

    def stats(self):
        return snake_case(self.json("GET", "/api/v1/kv/stats"))


def snake_case(message: dict[str, Any]) -> dict[str, Any]:
    return {re.sub("[A-Z]", lambda letter: "_" + letter[0].lower(), name): value for name, value in message.items()}


def bounds(start=None, end=None, keys_only=None, consistency=None, **others) -> dict:
    fresh = consistency and consistency.upper()
    return {"startKey": start, "endKey": end, "keysOnly": keys_only, "consistency": fresh, **others}


def split_tests(order_by: str | None = None, ignore_case: list[str] | None = None, as_time: list[str] | None = None,
                **query: Any) -> dict[str, Any]:
    """Returns the fields of a Query, which has separate lists for field tests and membership tests."""
    for test in query.pop("filter", []):
        query.setdefault("membership" if test.keys() & {"contains", "contains_any", "one_of"} else "filter", []).append(test)
    return query | {"ignoreCase": ignore_case, "asTime": as_time} | ({} if order_by is None else {"orderBy": order_by})


def group_result(group: dict[str, Any]) -> dict[str, Any]:
    fields = {}
    for totals in group["fields"]:
        counts = {name: int(totals[name]) for name in ("count", "skipped")}
        fields[totals["pointer"]] = totals | counts | {"minimum": totals.get("min"), "maximum": totals.get("max")}
    return group | {"count": int(group["count"]), "fields": fields}


def renamed(step: dict) -> dict:
    """A condition or an operation of a transaction with the names of REST."""
    return {"raw" if name == "raw_base64" else name: value for name, value in step.items() if name != "op"}


def operation_result(kind: str, result: dict) -> dict:
    if kind == "get":
        return item(result["item"]) if "item" in result else {"missing": True}
    if kind == "add":
        result["sum"] = int(result["sum"])
    return result if kind in ("delete", "enqueue") else integers(result)


def integers(message: dict) -> dict:
    """Converts the 64-bit integers, which REST sends as strings."""
    return {name: int(value) if name in ("lease", "id") or name.endswith(("version", "_ms")) else value for name, value in message.items()}


def key_version(message: dict[str, Any]) -> dict[str, Any]:
    return item(snake_case(message)) | {"operation": message["operation"].removeprefix("HISTORY_OPERATION_").lower()}


def feed_change(message: dict[str, Any]) -> dict[str, Any]:
    return message["item"] | {"kind": message["kind"].removeprefix("EVENT_KIND_").lower(), "time_ms": message["timeMs"]}


def item(message: dict) -> dict:
    named = {"raw_base64" if name == "raw" else name: value for name, value in message.items()}
    return integers(named)


def listed(items: list) -> dict:
    return {"items": [item(each) for each in items], "count": len(items)}


def expand(value, prefix: str):
    """`value` with $P, $REPEAT and $ENTRIES put in."""
    if isinstance(value, dict):
        return {expand(name, prefix): expand(each, prefix) for name, each in value.items()}
    if isinstance(value, list):
        return [expand(each, prefix) for each in value]
    if not isinstance(value, str):
        return value
    value = value.replace("$P", prefix)
    if repeat := re.fullmatch(r"\$REPEAT\((.*),(\d+)\)", value, re.DOTALL):
        return repeat[1] * int(repeat[2])
    if entries := re.fullmatch(r"\$ENTRIES\(([^,]*),(\d+),(.*)\)", value, re.DOTALL):
        return {f"{entries[1]}{number:06}": entries[3] for number in range(int(entries[2]))}
    return value


def with_saved(value: Any, kept: dict[str, Any]) -> Any:
    """Replaces each `{"saved": NAME}` in `value` with the saved value."""
    if isinstance(value, dict):
        return kept[value["saved"]] if set(value) == {"saved"} else {name: with_saved(each, kept) for name, each in value.items()}
    return [with_saved(each, kept) for each in value] if isinstance(value, list) else value


def compare(want, got, kept: dict, where: str) -> None:
    """Asserts that `got` is what `want` names."""
    if isinstance(want, dict) and isinstance(got, dict):
        for name, each in want.items():
            compare(each, got.get(name), kept, f"{where}.{name}")
        return
    if isinstance(want, list):
        assert len(want) == len(got), f"{where}: expected {len(want)} items, got {shown(got)}"
        for index, each in enumerate(want):
            compare(each, got[index], kept, f"{where}[{index}]")
        return
    if not isinstance(want, dict):
        assert want == got and type(want) is type(got), f"{where}: expected {shown(want)}, got {shown(got)}"
        return
    assert got is not None, f"{where}: expected {shown(want)}, got nothing"
    for rule, operand in want.items():
        holds = {
            "save": lambda: True,
            "same": lambda: got == kept[operand],
            "not": lambda: got != kept[operand],
            "above": lambda: got > kept[operand],
            "min": lambda: got >= operand,
            "max": lambda: got <= operand,
        }[rule]()
        assert holds, f"{where}: expected {rule} {kept.get(operand, operand)}, got {shown(got)}"
    if "save" in want:
        kept[want["save"]] = got


def shown(value) -> str:
    text = json.dumps(value)
    return text if len(text) <= 200 else f"{text[:200]}... ({len(text)} characters)"


def run(case: dict, rest: Rest) -> str | None:
    """Why the case fails; nothing when it passes."""
    kept: dict = {}
    prefix = "p" + secrets.token_hex(8)
    for number, step in enumerate(case["steps"], 1):
        arguments = with_saved(expand(step, prefix), kept)
        want, error = arguments.pop("expect", {}), arguments.pop("error", None)
        try:
            result = getattr(rest, arguments.pop("op"))(**arguments)
            assert error is None, f"expected {error}, got {shown(result)}"
            compare(want, result, kept, "result")
        except Refused as refused:
            if error is None or (refused.code, refused.reason) != (error["code"], error["reason"]):
                return f"step {number}, {shown(step)}: expected {error or want}, got {refused}"
            if not all(refused.metadata.get(name) for name in error.get("has_metadata", [])):
                return f"step {number}, {shown(step)}: expected {error}, got the metadata {refused.metadata}"
        except Exception as failure:
            return f"step {number}, {shown(step)}: {type(failure).__name__}: {failure}"
    return None


def main() -> int:
    url = os.environ.get("KVSTORE_HTTP", "http://127.0.0.1:8080")
    wanted = sys.argv[1] if len(sys.argv) > 1 else ""
    passed = failed = 0
    for file in sorted(Path(__file__).parent.glob("*.json")):
        for case in json.loads(file.read_text("utf-8")):
            if wanted not in case["name"] or "rest" not in case.get("clients", ["rest"]):
                continue
            for documents in (False,) if "only_in_text" in case else (False, True):
                why = run(case, Rest(url, documents))
                passed, failed = passed + (why is None), failed + (why is not None)
                if why is not None:
                    paths = "/api/v1/json" if documents else "/api/v1/kv"
                    print(f"FAILED {file.name} {case['name']} ({paths})\n    {why}")
    print(f"{passed} passed, {failed} failed")
    # A suite that has found nothing to run has shown nothing.
    return 1 if failed or not passed else 0


if __name__ == "__main__":
    sys.exit(main())
