"""The services around an installation: certificate authorities, an S3 server and Prometheus."""

import json
import urllib.parse
import urllib.request
from pathlib import Path
from typing import Any

from tests.system.deploy.scenarios import cluster, image
from tests.system.deploy.scenarios.commands import shell, wait_until
from tests.system.deploy.scenarios.installation import get

NEW_KEY = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 90"
S3_USER = "backups"
S3_PASSWORD = "only-for-tests"


def issue_certificate(authority: str, names: list[str]) -> None:
    """Writes tls.crt, tls.key and ca.crt to the working directory. Creates the CA on its first use."""
    ca = Path.home() / f"{authority}-ca"
    shell(f"""
        [ -e {ca}.crt ] || openssl req -x509 {NEW_KEY} -subj /CN={ca.name} -addext keyUsage=keyCertSign -keyout {ca}.key -out {ca}.crt
        openssl req -x509 {NEW_KEY} -subj /CN={authority} -CA {ca}.crt -CAkey {ca}.key -keyout tls.key -out tls.crt \
            -addext basicConstraints=CA:FALSE -addext extendedKeyUsage=serverAuth -addext 'subjectAltName={",".join(names)}'
        cp {ca}.crt ca.crt
    """)


def sign_certificate_request() -> None:
    """Does the work of cert-manager for the namespace's Certificate."""
    [request] = [item["spec"] for item in get("certificates")["items"]]
    issue_certificate("nodes", [f"DNS:{name}" for name in request["dnsNames"]] + [f"IP:{ip}" for ip in request["ipAddresses"]])
    shell(f"kubectl create secret generic {request['secretName']} --from-file={{ca.crt,tls.crt,tls.key}}")


def start_bucket() -> None:
    """Starts MinIO with a certificate from a private CA, and creates the key that encrypts the backups."""
    issue_certificate("bucket", [f"IP:{cluster.NODE_IP}"])
    shell("mkdir -p ~/s3/bucket ~/s3-certs; mv tls.crt ~/s3-certs/public.crt; mv tls.key ~/s3-certs/private.key")
    shell("head -c 32 /dev/urandom >~/backup.key")

    settings = f"MINIO_ROOT_USER={S3_USER} MINIO_ROOT_PASSWORD={S3_PASSWORD} MINIO_BROWSER=off MINIO_UPDATE=off"
    cluster.spawn(f"env {settings} minio server --address {cluster.NODE_IP}:9000 --certs-dir s3-certs s3", name="minio")
    health = f"curl -fsS --cacert ~/bucket-ca.crt -w ok https://{cluster.NODE_IP}:9000/minio/health/cluster"
    wait_until("MinIO is ready", lambda: shell(health))


def create_backup_secrets() -> None:
    """Creates the Secrets that the backup values in docs/helm.md name."""
    shell(f"""
        kubectl create secret generic kvstore-bucket --from-literal=AWS_ENDPOINT_URL=https://{cluster.NODE_IP}:9000 \
            --from-literal=AWS_{{ACCESS_KEY_ID={S3_USER},SECRET_ACCESS_KEY={S3_PASSWORD},REGION=us-east-1}}
        kubectl create secret generic kvstore-backup-key --from-file=key=$HOME/backup.key
        kubectl create secret generic private-ca --from-file=ca.crt=$HOME/bucket-ca.crt
    """)


class Prometheus:
    """A Prometheus pod that mounts the chart's configuration unchanged."""

    def __init__(self, namespace: str) -> None:
        self.job = f"{namespace}/kvstore"
        dockerfile = 'COPY --from=builder /build/prometheus /bin/prometheus\nUSER 65534\nENTRYPOINT ["prometheus"]'
        image.build(dockerfile, ["localhost/prometheus:1"], Path(shell("command -v prometheus")))

        shell(f"""
            kubectl create role prometheus --verb=list,watch --resource=pods
            kubectl create rolebinding prometheus --role=prometheus --serviceaccount={namespace}:default
            kubectl create -f {Path(__file__).with_name("prometheus.yaml")}
        """)
        self.address = wait_until("Prometheus has an address", lambda: get("pod/prometheus")["status"].get("podIP"))
        wait_until("Prometheus scrapes three nodes", lambda: len(self.query("up == 1")) == 3)

    def query(self, expression: str) -> Any:
        url = f"http://{self.address}:9090/api/v1/query?{urllib.parse.urlencode({'query': expression})}"
        with urllib.request.urlopen(url, timeout=30) as response:
            return json.load(response)["data"]["result"]

    def pages(self) -> list[dict[str, str]]:
        """Returns the labels of every alert that has paged since Prometheus started."""
        return [series["metric"] for series in self.query('max_over_time(ALERTS{severity="page",alertstate="firing"}[1h])')]

    def panel(self, title: str, job: str = "") -> dict[str, float]:
        """Evaluates a panel of the chart's dashboard as Grafana does, and returns the value for each legend."""
        dashboard = json.loads(get("configmap/kvstore-dashboard")["data"]["kvstore.json"])
        [panel] = [panel for panel in dashboard["panels"] if panel["title"] == title]

        values = {}
        for target in panel["targets"]:
            legend = target["legendFormat"].replace("{{", "{").replace("}}", "}")
            for series in self.query(target["expr"].replace("$cluster", job or self.job).replace("$node", ".*")):
                values[legend.format(**series["metric"])] = float(series["value"][1])
        return values
