"""Starts a one-node Kubernetes cluster in the sandbox, with a kubelet, containerd, kube-proxy and CoreDNS."""

import json
import secrets
import subprocess
from pathlib import Path
from typing import Any

from tests.system.deploy.scenarios import image
from tests.system.deploy.scenarios.commands import shell, wait_until

NODE_IP = "10.231.0.1"
POD_NETWORK = "10.231.0.0/20"
SERVICE_NETWORK = "10.232.0.0/24"
PAUSE_IMAGE = "localhost/pause:1"
# Each volume is used only once.
VOLUMES = 40
# The kubelet requires these values, and would set them for the whole machine. It reads private files instead.
SYSCTLS = {
    "vm/overcommit_memory": 1, "vm/panic_on_oom": 0, "kernel/panic": 10, "kernel/panic_on_oops": 1,
    "kernel/keys/root_maxkeys": 1_000_000, "kernel/keys/root_maxbytes": 25_000_000,
}


def start() -> None:
    """Starts the cluster, with its files and logs in the home directory."""
    prepare_host()
    start_api_server()
    start_runtime()
    wait_until("the API server is ready", lambda: shell("kubectl get --raw /readyz"))

    singleton = "--kubeconfig .kube/config --leader-elect=false --secure-port 0"
    spawn(f"kube-controller-manager {singleton} --root-ca-file certs/apiserver.crt --flex-volume-plugin-dir {Path.home()}/plugins")
    spawn(f"kube-scheduler {singleton}")
    shell(f"kubectl create --validate=false -f {Path(__file__).with_name('cluster.yaml')}")
    create(*map(volume, range(VOLUMES)))
    start_kubelet()

    spawn(f"kube-proxy --kubeconfig .kube/config --proxy-mode nftables --cluster-cidr {POD_NETWORK} --conntrack-max-per-core 0 --oom-score-adj 0")
    start_dns()
    run_canary()


def run_canary() -> None:
    """Checks that a pod with a memory limit runs, and reaches a Service by name."""
    container = {"name": "canary", "image": PAUSE_IMAGE, "resources": {"limits": {"memory": "64Mi", "cpu": "100m"}}}
    wait_until("pods can be created", lambda: shell("kubectl get serviceaccount default"))
    create({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "canary"}, "spec": {"containers": [container]}})

    connect = "kubectl exec canary -- nc -w 3 kubernetes.default.svc.cluster.local 443 && echo connected"
    wait_until("a pod reaches a Service", lambda: shell(connect))


def spawn(command: str, name: str = "") -> None:
    """Starts a daemon, which ends with the sandbox."""
    words = command.split()
    with open(Path.home() / f"{name or words[0]}.log", "ab") as log:
        subprocess.Popen(words, cwd=Path.home(), stdin=subprocess.DEVNULL, stdout=log, stderr=log)


def create(*objects: dict[str, Any]) -> None:
    shell("kubectl create --validate=false -f -", json.dumps({"apiVersion": "v1", "kind": "List", "items": objects}))


def prepare_host() -> None:
    for name, value in SYSCTLS.items():
        file = Path("/run", Path(name).name)
        shell(f"echo {value} >{file}; mount --bind {file} /proc/sys/{name}")

    shell(f"""
        hostname node1
        echo nameserver {NODE_IP} >/run/resolv.conf; mount --bind /run/resolv.conf /etc/resolv.conf
        mount --make-rshared /
        ip link add cni0 address 02:00:00:00:00:01 type bridge
        ip address add {NODE_IP}/20 dev cni0; ip link set cni0 up; ip route add {SERVICE_NETWORK} dev cni0
    """)


def start_api_server() -> None:
    token = secrets.token_hex(16)
    shell(f"""
        cd; echo {token},admin,admin,system:masters >tokens.csv
        openssl ecparam -name prime256v1 -genkey -noout -out accounts.key
        kubectl config set-cluster test --server=https://{NODE_IP}:6443 --certificate-authority=$HOME/certs/apiserver.crt
        kubectl config set-credentials admin --token={token}
        kubectl config set-context test --cluster=test --user=admin
        kubectl config use-context test
    """)

    spawn("etcd --data-dir /run/etcd")
    spawn(f"""
        kube-apiserver --etcd-servers http://127.0.0.1:2379 --cert-dir certs --bind-address {NODE_IP} --advertise-address {NODE_IP}
        --service-cluster-ip-range {SERVICE_NETWORK} --token-auth-file tokens.csv --authorization-mode RBAC
        --service-account-key-file accounts.key --service-account-signing-key-file accounts.key --service-account-issuer test
        --kubelet-preferred-address-types InternalIP
        --feature-gates MutatingAdmissionPolicy=true --runtime-config admissionregistration.k8s.io/v1beta1=true
    """)


def start_runtime() -> None:
    home = Path.home()
    addresses = {"type": "host-local", "subnet": POD_NETWORK, "routes": [{"dst": SERVICE_NETWORK}]}
    bridge = {"type": "bridge", "bridge": "cni0", "isGateway": True, "hairpinMode": True, "ipam": addresses}
    (home / "cni").mkdir()
    (home / "cni/pods.conflist").write_text(json.dumps({"cniVersion": "0.4.0", "name": "pods", "plugins": [bridge]}))

    # Images stay in the sandbox's tmpfs, because overlayfs cannot be stacked on every file system.
    (home / "containerd.toml").write_text(f"""
        version = 2
        disabled_plugins = ["io.containerd.internal.v1.opt"]
        [plugins."io.containerd.grpc.v1.cri"]
        sandbox_image = "{PAUSE_IMAGE}"
        restrict_oom_score_adj = true
        disable_apparmor = true
        cni = {{ bin_dir = "{Path(shell("command -v host-local")).parent}", conf_dir = "{home}/cni" }}
    """)
    spawn("containerd --config containerd.toml")
    wait_until("containerd is ready", lambda: shell("ctr version"))
    image.build('USER 65535\nENTRYPOINT ["sleep", "1d"]', [PAUSE_IMAGE])


def start_kubelet() -> None:
    home = Path.home()
    (home / "kubelet.json").write_text(json.dumps({
        "apiVersion": "kubelet.config.k8s.io/v1beta1",
        "kind": "KubeletConfiguration",
        "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
        "authorization": {"mode": "AlwaysAllow"},
        "clusterDNS": [NODE_IP],
        "clusterDomain": "cluster.local",
        "evictionHard": {"nodefs.available": "100Mi"},
        "failSwapOn": False,
        "imageGCHighThresholdPercent": 100,
        "makeIPTablesUtilChains": False,
        "oomScoreAdj": 0,
        "protectKernelDefaults": True,
        # Refreshes mounted Secrets sooner than the default of one minute.
        "syncFrequency": "10s",
        "volumePluginDir": f"{home}/plugins",
    }))

    spawn(f"kubelet --kubeconfig .kube/config --config kubelet.json --root-dir {home}/kubelet --node-ip {NODE_IP} --housekeeping-interval 60s")
    wait_until("the node is ready", lambda: " Ready" in shell("kubectl get node node1"))


def start_dns() -> None:
    """Starts CoreDNS with the 30 seconds of caching that kubeadm configures. The template replaces an upstream server."""
    (Path.home() / "Corefile").write_text(f"""
        .:53 {{
            bind {NODE_IP}
            kubernetes cluster.local {{
                kubeconfig {Path.home()}/.kube/config test
                ttl 30
            }}
            template ANY ANY svc kvstore-peers {{
                rcode NXDOMAIN
            }}
            cache 30
        }}
    """)
    spawn("coredns -conf Corefile")


def volume(number: int) -> dict[str, Any]:
    """Prepares a `local` volume. Unlike a hostPath volume, it gets the pod's fsGroup."""
    path = Path.home() / f"volumes/{number}"
    (path / "lost+found").mkdir(parents=True)

    any_node = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]}
    return {
        "apiVersion": "v1",
        "kind": "PersistentVolume",
        "metadata": {"name": f"volume-{number}"},
        "spec": {
            "storageClassName": "local",
            "capacity": {"storage": "100Gi"},
            "accessModes": ["ReadWriteOnce", "ReadWriteMany"],
            "local": {"path": str(path)},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [any_node]}},
        },
    }
