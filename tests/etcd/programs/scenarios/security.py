"""etcdctl against a node with TLS, tokens, client certificates and a role."""

from tests.etcd.programs import tools
from tests.etcd.programs.testbed import Etcdctl, Testbed, expect, expect_failure, output

DENIED = "etcdserver: permission denied"


def run(bed: Testbed) -> None:
    security = bed.home / "security"
    output([tools.kvstore(), "cert", "create", "secure0=127.0.0.1", "--user=bob", f"--out={security}"])
    [node] = bed.cluster(1, "secure", [f"kvstore.security.dir={security / 'secure0'}"]).members

    def administer(*arguments: str) -> str:
        connection = [f"--endpoint=https://127.0.0.1:{node.peer_port}", f"--security={security / 'admin'}"]
        return output([tools.kvstore(), *arguments, *connection]).strip()

    def client(*credentials: str) -> Etcdctl:
        return Etcdctl(f"--endpoints=https://{node.address}", f"--cacert={security / 'admin/ca.crt'}", *credentials)

    def certificate(user: str) -> list[str]:
        return [f"--cert={security / user / 'tls.crt'}", f"--key={security / user / 'tls.key'}"]

    administer("role", "set", "orders", "--read=orders/", "--write=orders/")
    administer("user", "set", "ada", "--role=orders")
    administer("user", "set", "bob", "--role=orders")
    token = administer("token", "create", "ada")

    admin = client(*certificate("admin"))
    admin("put", "salaries/ada", "secret")
    expect(admin.json("member", "list")["members"][0]["clientURLs"], [f"https://{node.address}"], "the advertised URLs")

    ada = client(f"--user=ada:{token}")
    for name, user in [("ada", ada), ("bob", client(*certificate("bob")))]:
        check_role(bed, name, user)
    expect(admin.value("salaries/ada"), "secret", "the value after the denied writes")

    save = ["snapshot", "save", str(bed.home / "snapshot.db")]
    expect_failure(ada.command(*save), DENIED)
    admin(*save)

    expect_failure(client().command("get", "orders/ada"), "etcdserver: user name is empty")
    wrong_password = "etcdserver: authentication failed, invalid user ID or password"
    expect_failure(client("--user=ada:wrong").command("get", "orders/ada"), wrong_password)

    administer("token", "revoke", token)
    expect_failure(ada.command("get", "orders/ada"), wrong_password)


def check_role(bed: Testbed, name: str, user: Etcdctl) -> None:
    """Checks that the user can use the keys under orders/, and no others."""
    key = f"orders/{name}"
    revision = user.json("put", f"--lease={user.grant(600)}", key, "lamp")["header"]["revision"]
    expect(user.value(key), "lamp", f"the value that {name} wrote")

    watch = bed.start(f"watch-{name}", user.command("watch", "--prefix", f"--rev={revision}", "orders/"))
    expect(watch.wait_for_lines(3), ["PUT", key, "lamp"], f"the event that {name} received")
    watch.interrupt()

    expect_failure(user.command("get", "salaries/ada"), DENIED)
    expect_failure(user.command("get", "--from-key", "orders/"), DENIED)
    expect_failure(user.command("put", "salaries/ada", "raised"), DENIED)
    expect_failure(user.command("watch", "salaries/ada"), DENIED)
    # A comparison would reveal the value.
    expect_failure(user.command("txn"), DENIED, stdin=f'value("salaries/ada") = "secret"\n\nget {key}\n\n\n')
