"""Issues certificates that last seconds, which `kvstore cert create` cannot. Needs openssl."""

import shutil
import time
from collections.abc import Sequence
from pathlib import Path

from tests.system.harness import run, sleep

# Longer than the clients' reload interval, so that they see each intermediate state of a renewal.
STEP_SECONDS = 1.0

CONFIGURATION = """
[ca]
default_ca = issuer
[issuer]
database = {work}/index
new_certs_dir = {work}
certificate = {security}/admin/ca.crt
private_key = {security}/ca.key
default_md = sha256
rand_serial = yes
unique_subject = no
policy = policy
[policy]
commonName = supplied
[node]
subjectAltName = IP:127.0.0.1
extendedKeyUsage = serverAuth, clientAuth
[client]
subjectAltName = URI:kvstore:user:admin
extendedKeyUsage = clientAuth
"""


class Issuer:
    """Signs with the CA that `kvstore cert create` has written to the directory `security`."""

    def __init__(self, security: Path, lifetime: int) -> None:
        self.lifetime = lifetime
        self.work = security / "issuer"

        self.work.mkdir()
        (self.work / "index").touch()
        (self.work / "config").write_text(CONFIGURATION.format(work=self.work, security=security))

    def renew(self, kind: str, directories: Sequence[Path], deletes_first: bool = False) -> int:
        """Installs a new "node" or "client" pair, one file after the other. Returns the expiry as a Unix time."""
        expiry = self._issue(kind)

        names = ["tls.crt", "tls.key"]
        if deletes_first:
            for directory in directories:
                for name in names:
                    (directory / name).unlink()
            names.reverse()
            sleep(STEP_SECONDS)

        for name in names:
            for directory in directories:
                shutil.copy(self.work / name, directory)
            sleep(STEP_SECONDS)
        return expiry

    def _issue(self, kind: str) -> int:
        request = self.work / "request"
        new_key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"]
        run("openssl", "req", *new_key, "-subj", f"/CN={kind}", "-keyout", self.work / "tls.key", "-out", request)

        now = int(time.time())
        start, end = (time.strftime("%y%m%d%H%M%SZ", time.gmtime(moment)) for moment in (now, now + self.lifetime))
        options = ["-batch", "-notext", "-extensions", kind, "-startdate", start, "-enddate", end]
        run("openssl", "ca", "-config", self.work / "config", *options, "-in", request, "-out", self.work / "tls.crt")
        return now + self.lifetime
