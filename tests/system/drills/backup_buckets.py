"""Makes, checks, prunes and restores backups in object stores of this machine.

KVSTORE names the program (default target/release/kvstore). Azurite stands for Azure. moto stands for
S3, and for Google's XML API, which follows S3. Both are installed below target/ when they are missing.
Credentials and address are set for every command, so nothing asks another machine.
"""

import base64
import http.server
import json
import logging
import os
import pathlib
import re
import subprocess
import sys
import tempfile
import threading
from collections.abc import Callable
from typing import NoReturn

from tests.system.harness import ROOT

PACKAGES = ["moto[s3,server]==5.2.7", "azure-storage-blob==12.31.1"]
AZURITE = "azurite@3.38.0"
KEYS = {"AWS_ACCESS_KEY_ID": "id", "AWS_SECRET_ACCESS_KEY": "secret", "AWS_REGION": "us-east-1"}
CLOUDS = ("AWS_", "GOOGLE_", "GCE_", "AZURE_", "KVSTORE_BACKUP")


def install() -> NoReturn:
    """Goes on in an environment of Python that has moto."""
    environment = ROOT / "target" / "object-stores"
    python = environment / "bin" / "python"
    if pathlib.Path(sys.prefix) == environment:
        raise SystemExit(f"{environment} has no moto; remove it and try again")
    if not python.exists():
        subprocess.run([sys.executable, "-m", "venv", environment], check=True)
    quickly = ["--quiet", "--disable-pip-version-check", "--no-compile"]
    subprocess.run([python, "-m", "pip", "install", *quickly, *PACKAGES], check=True)
    os.execv(python, [str(python), *sys.orig_argv[1:]])


try:
    import boto3
    from azure.storage.blob import BlobServiceClient
    from moto.server import ThreadedMotoServer
except ImportError:
    install()


class Refuses(http.server.BaseHTTPRequestHandler):
    """Answers as S3 does to those who lack a right."""

    def do_GET(self) -> None:
        body = b"<Error><Code>AccessDenied</Code><Message>Access Denied</Message></Error>"
        self.send_response(403)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    do_PUT = do_POST = do_DELETE = do_GET

    def log_message(self, *_: object) -> None:
        pass


def environment(address: str, **more: str) -> dict[str, str]:
    clean = {name: value for name, value in os.environ.items() if not name.startswith(CLOUDS)}
    return clean | KEYS | {"AWS_ENDPOINT_URL": address} | more


def run(script: str, variables: dict[str, str], *settings: str) -> str:
    """Runs commands beside a fresh node. They stop at the first failure."""
    options = [word for setting in settings for word in ("--set", setting)]
    command = [str(ROOT / "scripts" / "with-node"), *options, "bash", "-euo", "pipefail", "-c", script]
    done = subprocess.run(command, env=variables, stdout=subprocess.PIPE, text=True, timeout=300)
    if done.returncode != 0:
        raise SystemExit(f"failed: {script}\n{done.stdout}")
    return done.stdout


def fails(arguments: list[str], variables: dict[str, str], *said: str) -> None:
    """Checks that a command fails and says these things."""
    program = os.environ.get("KVSTORE", ROOT / "target" / "release" / "kvstore")
    done = subprocess.run([program, *arguments], env=variables, capture_output=True, text=True, timeout=120)
    assert done.returncode == 1, (arguments, done)
    for part in said:
        assert part in done.stderr, (part, done.stderr)


MAKE = """
for i in $(seq 20); do kvstore put k/$i "{\\"number\\": $i}" >/dev/null; done
# A table above 8 MiB is sent in pieces.
head -c 7500000 /dev/urandom | base64 -w 100000 | awk '{print "{\\"key\\":\\"large/" NR "\\",\\"value\\":\\"" $0 "\\"}"}' |
  kvstore batch - >&2
kvstore backup create "$PLACE" --name one -o json
kvstore backup create "$PLACE" --name two -o json
kvstore backup list "$PLACE" -o json
kvstore backup verify "$PLACE" -o json
kvstore backup prune "$PLACE" --keep-last 1 --dry-run -o json
kvstore backup prune "$PLACE" --keep-last 1 --yes -o json
kvstore backup verify "$PLACE" -o json
"""

RESTORE = """
kvstore backup restore "$PLACE" >&2
kvstore get k/7
"""

SCHEDULED = """
kvstore backup schedule --every 1h --keep-last 2 --yes >&2
for i in $(seq 300); do
  [ "$(kvstore backup list "$PLACE" -o json | wc -l)" = 0 ] || break
  sleep 0.1
done
kvstore backup list "$PLACE" -o json
"""

CONTINUOUS = """
restores() { kvstore backup restore "$PLACE" --at latest --prefix k --to "$1" --existing replace --yes >&2 && kvstore get "$1"; }
kvstore backup schedule --every 1h --continuous 1h --point-every 1s >&2
for value in 1 2; do
  kvstore put k $value >&2
  for i in $(seq 120); do
    [ "$(restores "copy/$value" 2>/dev/null)" != $value ] || break
    sleep 0.5
  done
done
kvstore backup verify "$PLACE" >&2
kvstore get copy/2
"""


def check(address: str, place: str, **more: str) -> None:
    """Makes two backups in a place, removes the older one, and restores the other one."""
    variables = environment(address, PLACE=place, **more)
    one, two, *listed, checked, told, pruned, left = map(json.loads, run(MAKE, variables).splitlines())
    assert one["keys"] >= 120 and one["newBytes"] > 8 << 20, one
    assert two["newBytes"] < two["bytes"], two
    assert [backup["name"] for backup in listed] == ["one", "two"], listed
    assert checked["backups"] == 2 and not checked["damage"], checked
    assert told == pruned and pruned["removed"] == ["one"], (told, pruned)
    assert left["backups"] == 1 and not left["damage"], left
    assert json.loads(run(RESTORE, variables)) == {"number": 7}
    points = f"{place}-points"
    settings = [f"kvstore.backup.url={points}"]
    if "KVSTORE_BACKUP_KEY_FILE" in more:
        settings.append(f"kvstore.backup.key-file={more['KVSTORE_BACKUP_KEY_FILE']}")
    assert run(CONTINUOUS, variables | {"PLACE": points}, *settings).strip() == "2"
    print(f"{place}: made, checked, pruned and restored, also from a restore point")


ARCHIVED = """
head -c 7500000 /dev/urandom | base64 -w 100000 | awk '{print "{\\"key\\":\\"large/" NR "\\",\\"value\\":\\"" $0 "\\"}"}' |
  kvstore batch - >&2
kvstore backup create "$PLACE" --name one >&2
echo >"$PIPES/created"
read -r <"$PIPES/archived"
kvstore backup create "$PLACE" --name two -o json
kvstore backup verify "$PLACE" >&2
"""


def check_archived(variables: dict[str, str], archive_tables: Callable[[], None]) -> None:
    """Checks that a backup replaces the archived tables of an earlier one, with multipart uploads."""
    with tempfile.TemporaryDirectory() as directory:
        created, archived = pathlib.Path(directory, "created"), pathlib.Path(directory, "archived")
        os.mkfifo(created)
        os.mkfifo(archived)

        def archive() -> None:
            created.read_text()
            try:
                archive_tables()
            finally:
                archived.write_text("\n")

        threading.Thread(target=archive, daemon=True).start()
        second = json.loads(run(ARCHIVED, variables | {"PIPES": directory}))

    assert second["newBytes"] == second["bytes"] > 8 << 20, second
    print(f"{variables['PLACE']}: archived tables were uploaded again")


def check_google(address: str) -> None:
    """Checks a place of the kind gs://, without a login."""
    account = {"private_key": "", "private_key_id": "", "client_email": "", "disable_oauth": True}
    named = {"GOOGLE_BASE_URL": address, "GOOGLE_SERVICE_ACCOUNT_KEY": json.dumps(account)}
    # moto reads the name of the service from the token.
    check(address, "gs://backups/google", **named, GOOGLE_BEARER_TOKEN="id/20260101/us-east-1/s3/aws4_request")


def check_azure() -> None:
    """Checks a place of the kind az://. Azurite checks the signatures."""
    home = ROOT / "target" / AZURITE
    program = home / "node_modules" / ".bin" / "azurite-blob"
    if not program.exists():
        subprocess.run(["npm", "install", "--silent", "--no-audit", "--prefix", home.resolve(), AZURITE], check=True)
    key, wrong = (base64.b64encode(os.urandom(64)).decode() for _ in range(2))
    options = ["--blobPort=0", "--inMemoryPersistence", "--disableTelemetry", "--skipApiVersionCheck", "--silent"]
    accounts = os.environ | {"AZURITE_ACCOUNTS": f"tests:{key}"}
    with subprocess.Popen([program, *options], cwd=home, env=accounts, stdout=subprocess.PIPE, text=True) as server:
        try:
            said = (re.search(r"listens on (\S+)", line) for line in server.stdout or [])
            address = next(filter(None, said))[1] + "/tests"
            service = BlobServiceClient(address, {"account_name": "tests", "account_key": key})
            container = service.create_container("backups")
            named = {"AZURE_STORAGE_ENDPOINT": address, "AZURE_STORAGE_ACCOUNT_NAME": "tests"}
            check(address, "az://backups/azure", **named, AZURE_STORAGE_ACCOUNT_KEY=key)

            def archive_tables() -> None:
                for name in container.list_blob_names(name_starts_with="archived/tables/"):
                    container.get_blob_client(name).set_standard_blob_tier("Archive")

            variables = environment(address, **named, AZURE_STORAGE_ACCOUNT_KEY=key, PLACE="az://backups/archived")
            check_archived(variables, archive_tables)
            for place, given, why in [("az://missing", key, "no such bucket"), ("az://backups", wrong, "credentials")]:
                fails(["backup", "list", place], environment(address, **named, AZURE_STORAGE_ACCOUNT_KEY=given), why)
        finally:
            server.kill()


def main() -> None:
    """Runs all checks."""
    logging.getLogger("werkzeug").setLevel(logging.ERROR)
    server = ThreadedMotoServer(ip_address="127.0.0.1", port=0, verbose=False)
    server.start()
    refusing = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Refuses)
    threading.Thread(target=refusing.serve_forever, daemon=True).start()
    try:
        address = "http://{}:{}".format(*server.get_host_and_port())
        store = boto3.client(
            "s3",
            endpoint_url=address,
            region_name=KEYS["AWS_REGION"],
            aws_access_key_id=KEYS["AWS_ACCESS_KEY_ID"],
            aws_secret_access_key=KEYS["AWS_SECRET_ACCESS_KEY"],
        )
        store.create_bucket(Bucket="backups")
        check(address, "s3://backups/plain")

        def archive_tables() -> None:
            for item in store.list_objects_v2(Bucket="backups", Prefix="archived/tables/")["Contents"]:
                source = {"Bucket": "backups", "Key": item["Key"]}
                store.copy_object(**source, CopySource=source, StorageClass="GLACIER")

        check_archived(environment(address, PLACE="s3://backups/archived"), archive_tables)
        check_azure()
        check_google(address)
        with tempfile.TemporaryDirectory() as directory:
            key, other = pathlib.Path(directory, "key"), pathlib.Path(directory, "other")
            key.write_bytes(os.urandom(32))
            other.write_bytes(os.urandom(32))
            check(address, "s3://backups/sealed", KVSTORE_BACKUP_KEY_FILE=str(key))
            found = store.list_objects_v2(Bucket="backups", Prefix="sealed/")["Contents"]
            for name in [item["Key"] for item in found]:
                content = store.get_object(Bucket="backups", Key=name)["Body"].read()
                assert content.startswith(b"KVBACKUP") and b"number" not in content, name
            sealed = ["backup", "list", "s3://backups/sealed"]
            fails(sealed, environment(address), "--key-file")
            fails([*sealed, "--key-file", str(other)], environment(address), "another key")
        scheduled = environment(address, PLACE="s3://backups/scheduled")
        made = run(SCHEDULED, scheduled, "kvstore.backup.url=s3://backups/scheduled")
        assert len(made.splitlines()) == 1, made
        print("s3://backups/scheduled: made by the schedule")
        missing = ["backup", "create", "s3://missing/x"]
        fails(missing, environment(address), "s3://missing/x", "no such bucket")
        without = environment(address)
        del without["AWS_SECRET_ACCESS_KEY"]
        fails(missing, without, "s3://missing/x", "AWS_SECRET_ACCESS_KEY")
        refuses = "http://127.0.0.1:{}".format(refusing.server_port)
        fails(missing, environment(refuses), "s3://missing/x", "do not allow it")
        print("missing buckets, credentials and rights: refused")
    finally:
        refusing.shutdown()
        server.stop()


if __name__ == "__main__":
    main()
