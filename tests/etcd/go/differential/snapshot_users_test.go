package differential

import (
	"crypto/tls"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"

	"github.com/kvstore/kvstore/tests/etcd/go/cluster"
)

// newSecuredNode returns a pair whose etcd is restored later.
func newSecuredNode(t *testing.T, settings ...string) *securedPair {
	p := newSecurityFiles(t)
	p.nodes = cluster.Start(t, cluster.Kvstore, cluster.Options{Security: p.directory, Settings: settings})
	return p
}

// addLogin creates a kvstore user whose password is its name.
func (p *securedPair) addLogin(name, options string) {
	p.operate("user set " + name + " " + options)
	p.nodes[0].Operate(p.directory, name, "user", "password", name, "--file=-")
}

// returnToEtcd restores etcd from a snapshot that etcdctl saves with these options, and returns the file's path.
func (p *securedPair) returnToEtcd(options ...string) string {
	file := cluster.SaveSnapshot(p.t, p.nodes[0].Address, options...)
	p.etcd = cluster.Restore(p.t, file, cluster.Options{Security: p.directory})
	return file
}

func (p *securedPair) withCommonName(name string) *session {
	return p.withCertificate(tls.VersionTLS13, p.ca.issue(certificateTemplate(name), clientKey), clientKey)
}

func (p *securedPair) etcdctl(user string, arguments ...string) string {
	options := []string{"--endpoints=" + p.etcd.Address, "--user=" + user, "--dial-timeout=20s", "--command-timeout=20s"}
	return string(cluster.RunTool(p.t, "etcdctl", append(options, arguments...)...))
}

func (p *securedPair) expectNoEtcdLogin(name, password string) {
	p.t.Helper()
	_, err := pb.NewAuthClient(p.dial(p.etcd.Address)).Authenticate(p.t.Context(), &pb.AuthenticateRequest{Name: name, Password: password})
	p.expectCode("the login of "+name, err, codes.InvalidArgument)
}

// compareRights reads and writes at the bounds of the roles of TestSecuritySnapshotKeepsRights.
func (s *session) compareRights() {
	for _, key := range []string{"\x00", "/a", "/a/", "/a/1", "/a0", "/in/1", "/r/1", "/zürich/1", "/z\xfcrich/1", "/東京/1", "/\xff\xff/1", "\xfe", "\xff\xff"} {
		s.put(&pb.PutRequest{Key: []byte(key)})
		s.get(&pb.RangeRequest{Key: []byte(key)})
	}
	s.get(&pb.RangeRequest{Key: []byte("/a/"), RangeEnd: []byte("/a0")})
	s.get(&pb.RangeRequest{Key: everything, RangeEnd: everything})
}

func expectTexts(t *testing.T, output string, texts ...string) {
	t.Helper()
	for _, text := range texts {
		if !strings.Contains(output, text) {
			t.Errorf("%q is missing from:\n%s", text, output)
		}
	}
}

func TestSecuritySnapshotKeepsRights(t *testing.T) {
	p := newSecuredNode(t)
	p.operate("role set app --read /a/ --write /a/ --write /in/ --read /zürich/ --write /東京/ --read ÿ --yes")
	p.operate("role set root --read /r/")
	p.addLogin("boss", "--role admin --role app --role reader")
	p.addLogin("ada", "--role app --role root")
	p.addLogin("auditor", "--role reader --role observer")
	p.operate("user set service --role app --certificate CN:first --certificate CN:second")
	required(pb.NewKVClient(p.logIn(p.nodes[0], p.nodes[0], "ada", "ada")).Put(t.Context(), &pb.PutRequest{Key: []byte("/a/1")}))

	file := p.returnToEtcd("--user=boss:boss")
	compare := func() {
		for _, name := range []string{"boss", "ada", "auditor"} {
			p.as(name, name, name).compareRights()
		}
		p.withCommonName("first").compareRights()
		p.withCommonName("second").compareRights()
		(&session{t: t, connections: [2]connection{p.dial(p.etcd.Address), p.dial(p.nodes[0].Address)}}).compareRights()
	}
	compare()
	p.expectNoEtcdLogin("ada", "wrong")
	expectTexts(t, p.etcdctl("boss:boss", "auth", "status"), "Status: true")

	// A cluster that imports the file grants the same rights, and gains no administrator.
	p.etcd = cluster.Restore(t, file, cluster.Options{Security: p.directory})
	p.nodes = cluster.Start(t, cluster.Kvstore, cluster.Options{Security: p.directory})
	p.operate("etcd migrate --final --bind-common-names --from-snapshot " + file)
	compare()
	_, err := pb.NewKVClient(p.withCommonName("root").connections[1]).Range(t.Context(), &pb.RangeRequest{Key: everything})
	p.expectCode("the common name root", err, codes.InvalidArgument)

	// etcd expires leases as the user root.
	ada := p.logIn(p.etcd, p.etcd, "ada", "ada")
	eventually(t, "a key is attached to a short lease", func() bool {
		lease := required(pb.NewLeaseClient(ada).LeaseGrant(t.Context(), &pb.LeaseGrantRequest{TTL: 1}))
		_, err := pb.NewKVClient(ada).Put(t.Context(), &pb.PutRequest{Key: []byte("/a/leased"), Lease: lease.ID})
		return err == nil
	})
	eventually(t, "the lease expires", func() bool {
		return required(pb.NewKVClient(ada).Range(t.Context(), &pb.RangeRequest{Key: []byte("/a/leased")})).Count == 0
	})

	if report := p.operate("etcd inspect " + cluster.SaveSnapshot(t, p.etcd.Address, "--user=boss:boss")); strings.Contains(report, "warning") {
		t.Errorf("etcd's own snapshot has outdated warnings:\n%s", report)
	}
}

func TestSecuritySnapshotNeverWidensRights(t *testing.T) {
	p := newSecuredNode(t)
	p.addLogin("boss", "--role admin")
	p.addLogin("disabled", "--role admin --certificate CN:disabled-alias")
	p.operate("user disable disabled")
	p.addLogin("robbed", "--role admin --certificate CN:robbed-alias --new-certificates")
	p.addLogin("strong", "--role admin")
	p.addLogin("weak", "--role reader --certificate CN:strong --rate 1000")
	p.operate("user set service --role admin --certificate CN:weak --certificate CN:disabled --certificate DNS:service")
	p.operate("user set anonymous --role admin --certificate CN:anonymous-alias")
	p.operate("token create admin")

	p.operate("user set listed --role admin --certificate CN:listed")
	revoked := filepath.Join(t.TempDir(), "revoked")
	p.ca.writeClientFiles(t, revoked, "listed")
	p.operate("cert revoke " + revoked + ".crt")

	file := p.returnToEtcd("--user=boss:boss")
	for _, name := range strings.Fields("admin anonymous anonymous-alias disabled disabled-alias listed robbed robbed-alias service strong weak") {
		_, err := pb.NewKVClient(p.withCommonName(name).connections[0]).Put(t.Context(), &pb.PutRequest{Key: []byte("key")})
		p.expectCode("a write with the common name "+name, err, codes.PermissionDenied)
	}
	for _, name := range []string{"admin", "disabled", "root"} {
		p.expectNoEtcdLogin(name, name)
		p.expectNoEtcdLogin(name, "")
	}
	p.etcdctl("weak:weak", "get", "key")

	p.awaitLog("kvstore etcd inspect")
	report := p.operate("etcd inspect " + file)
	expectTexts(t, report, `"disabled" is omitted`, `"anonymous" is omitted`, `"robbed" has no roles`, `"listed" has no roles`,
		`"admin" loses its tokens`, `"strong" has only the roles {"reader"}`, "request limits", "alternative names", "--client-crl-file")
	if strings.Contains(report, "$2") || p.nodes[0].HasLogged("$2b$") {
		t.Error("a password hash is printed or logged")
	}

	// The remedy that the warnings name.
	p.etcdctl("boss:boss", "user", "grant-role", "robbed", "root")
	p.etcdctl("robbed:robbed", "put", "key", "value")

	// Without a name, the revoked certificate could be anyone's.
	id := regexp.MustCompile(`[0-9a-f]{32}-\d{8}`).FindString(p.operate("cert rules"))
	p.operate("cert revoke " + id + " --comment stolen")
	file = cluster.SaveSnapshot(t, p.nodes[0].Address, "--user=boss:boss")
	expectTexts(t, p.operate("etcd inspect "+file), id, `"boss" has no roles`, "no administrator can log in")

	save := func(user string) error {
		client := pb.NewMaintenanceClient(p.logIn(p.nodes[0], p.nodes[0], user, user))
		_, err := required(client.Snapshot(t.Context(), &pb.SnapshotRequest{})).Recv()
		return err
	}
	p.expectCode("a reader's snapshot", save("weak"), codes.PermissionDenied)
	p.operate("user set weak --certificate CN:root")
	p.expectCode("a snapshot that would make a reader root", save("boss"), codes.FailedPrecondition)
}

func TestSecuritySnapshotWithOptionalAuthentication(t *testing.T) {
	p := newSecuredNode(t, "kvstore.security.required=false")
	p.addLogin("root", "--role admin")

	file := p.returnToEtcd()
	expectTexts(t, p.operate("etcd inspect "+file), "authentication disabled", `"root" has no password`, "without a credential")
	required(pb.NewKVClient(p.dial(p.etcd.Address)).Put(t.Context(), &pb.PutRequest{Key: []byte("key")}))

	p.operate("user set anonymous --role reader")
	p.returnToEtcd("--user=root:root")
	expectTexts(t, p.etcdctl("root:root", "auth", "status"), "Status: true")
}
